package ratings;

import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.util.Assert;
import tools.jackson.databind.json.JsonMapper;

@Component
class RatingListener {
    private final JdbcClient database;
    private final JsonMapper json;
    private final String consumer;

    RatingListener(JdbcClient database, JsonMapper json, @Value("${spring.kafka.consumer.group-id}") String consumer) {
        this.database = database;
        this.json = json;
        this.consumer = consumer;
    }

    /** Spring commits the offset after this transaction. Let every exception leave the method, so that it rolls back. */
    @KafkaListener(topics = "${ratings.topic}")
    @Transactional(rollbackFor = Exception.class)
    public void apply(ConsumerRecord<byte[], byte[]> record) {
        var header = record.headers().lastHeader("event-id");
        Assert.isTrue(header != null && header.value() != null, "no event-id header");
        var eventId = new String(header.value(), UTF_8);

        if (database.sql("select brew.inbox_accept(?, ?)").params(consumer, eventId).query(Boolean.class).single()) {
            var ratingId = json.readTree(record.value()).required("id").stringValue();
            database.sql("insert into ratings_seen (id) values (?)").param(ratingId).update();
        }
    }
}
