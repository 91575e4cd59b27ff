// Applies each event of KAFKA_TOPIC once. See ../../consumers.md.
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.sql.*;
import java.time.*;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.ObjectMapper;

public class Consume {
    static final String BROKERS = System.getenv("KAFKA_BROKERS"), TOPIC = System.getenv("KAFKA_TOPIC"), NAME = System.getenv("CONSUMER_NAME");
    static final ObjectMapper JSON = new ObjectMapper();
    static final Duration RETRY_FOR = Duration.ofMinutes(5);
    static final Map<String, Instant> FAILING_SINCE = new HashMap<>();

    // An exception ends the process. After a restart, Kafka delivers the record again.
    void main() throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", BROKERS, "group.id", NAME,
                "isolation.level", "read_committed", "auto.offset.reset", "earliest", "enable.auto.commit", false,
                "session.timeout.ms", 6000, "heartbeat.interval.ms", 2000);
        try (var database = connect(URI.create(System.getenv("DATABASE_URL")));
                var accept = database.prepareStatement("select brew.inbox_accept(?, ?)");
                var insert = database.prepareStatement("insert into ratings_seen (id) values (?)");
                var producer = new KafkaProducer<>(Map.of("bootstrap.servers", BROKERS), new ByteArraySerializer(), new ByteArraySerializer());
                var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            database.setAutoCommit(false);
            consumer.subscribe(List.of(TOPIC));
            while (true) {
                var records = consumer.poll(Duration.ofSeconds(1));
                for (var partition : records.partitions()) for (var record : records.records(partition)) {
                    String position = partition + "/" + record.offset();
                    try {
                        var header = record.headers().lastHeader("event-id");
                        String eventId = text(header == null ? null : header.value());
                        if (eventId.isEmpty() || eventId.contains("\0")) throw new IOException("no valid event-id header");
                        String ratingId = JSON.readTree(text(record.value())).path("id").stringValue(null);
                        // Postgres cannot store NUL.
                        if (ratingId == null || ratingId.contains("\0")) throw new IOException("no valid id in the payload");
                        accept.setString(1, NAME);
                        accept.setString(2, eventId);
                        try (var isNew = accept.executeQuery()) {
                            insert.setString(1, ratingId);
                            if (isNew.next() && isNew.getBoolean(1)) insert.executeUpdate();
                        }
                        database.commit();
                    } catch (IOException | JacksonException unreadable) {
                        producer.send(deadLetter(record, unreadable.toString())).get();
                    } catch (SQLException error) {
                        // These SQLSTATE classes are invalid data, violated constraints and check options, and exceeded limits.
                        if (!String.valueOf(error.getSQLState()).matches("(22|23|44|54)...")) throw error;
                        database.rollback();
                        // A missing parent row may arrive in another partition, which continues after the seek.
                        if (error.getSQLState().matches("23503|23505|54000") && mayRetry(position)) {
                            Thread.sleep(1000);
                            consumer.seek(partition, record.offset());
                            break;
                        }
                        producer.send(deadLetter(record, error.toString())).get();
                    }
                    FAILING_SINCE.remove(position);
                }
                // Commit the offsets last. If this commit fails, the inbox skips the redelivered records.
                if (!records.nextOffsets().isEmpty()) consumer.commitAsync();
            }
        }
    }

    static boolean mayRetry(String position) {
        return FAILING_SINCE.computeIfAbsent(position, _ -> Instant.now()).plus(RETRY_FOR).isAfter(Instant.now());
    }

    static String text(byte[] bytes) throws IOException {
        return bytes == null ? "" : UTF_8.newDecoder().decode(ByteBuffer.wrap(bytes)).toString();
    }

    static ProducerRecord<byte[], byte[]> deadLetter(ConsumerRecord<byte[], byte[]> record, String reason) {
        var letter = new ProducerRecord<>(TOPIC + "." + NAME + ".dlq", null, record.key(), record.value(), record.headers());
        letter.headers()
                .add("dead-letter-reason", reason.getBytes(UTF_8))
                .add("dead-letter-at", Instant.now().toString().getBytes(UTF_8))
                .add("dead-letter-origin", (TOPIC + "/" + record.partition() + "/" + record.offset()).getBytes(UTF_8))
                .add("dead-letter-consumer", NAME.getBytes(UTF_8));
        return letter;
    }

    // JDBC does not accept a user and a password in front of the host.
    static Connection connect(URI url) throws SQLException {
        String[] login = url.getUserInfo().split(":", 2);
        String address = url.toString().substring(url.toString().indexOf('@') + 1);
        return DriverManager.getConnection("jdbc:postgresql://" + address, login[0], login.length > 1 ? login[1] : null);
    }
}
