package ratings;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.simple.JdbcClient;

/** Runs under `brewctl dev`. The tests commit, so they must not be `@Transactional`. */
@SpringBootTest
class RatingsTest {
    @Autowired Ratings ratings;
    @Autowired JdbcClient database;

    @Test
    void eachConcurrentChangeTakesEffectOnce() throws Exception {
        var id = UUID.randomUUID().toString();
        ratings.rate(id, "customer-7", 0);

        var threads = Executors.newFixedThreadPool(6);
        var changes = IntStream.rangeClosed(1, 60)
                .mapToObj(number -> CompletableFuture.runAsync(() -> ratings.rate(id, "customer-7", number % 5), threads));
        CompletableFuture.allOf(changes.toArray(CompletableFuture[]::new)).join();
        threads.shutdown();
        awaitEvents();

        var effects = database.sql("select count(*) from ratings_seen where id = ?").param(id).query(Long.class);
        assertThat(effects.single()).isEqualTo(61);
    }

    private static void awaitEvents() throws Exception {
        var wait = new ProcessBuilder("brewctl", "outbox", "wait").redirectErrorStream(true).start();
        var output = new String(wait.getInputStream().readAllBytes());
        assertThat(wait.waitFor()).as(output).isZero();
    }
}
