package ratings;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.time.Instant;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.util.backoff.ExponentialBackOff;
import tools.jackson.core.JacksonException;

/** Replaces Spring's default, which makes ten attempts without a delay, and then drops the record. */
@Configuration
class ErrorHandling {
    @Value("${spring.kafka.consumer.group-id}")
    private String consumer;

    @Bean
    DefaultErrorHandler errorHandler(KafkaTemplate<byte[], byte[]> kafka) {
        var backOff = new ExponentialBackOff(100, 2);
        backOff.setMaxInterval(Duration.ofSeconds(5).toMillis());
        backOff.setMaxElapsedTime(Duration.ofMinutes(5).toMillis());

        // `join` throws unless Kafka acknowledges the dead letter. Spring then delivers the record again.
        var handler = new DefaultErrorHandler((record, error) -> kafka.send(deadLetter(record, error)).join(), backOff);
        handler.addNotRetryableExceptions(JacksonException.class, IllegalArgumentException.class);
        return handler;
    }

    private ProducerRecord<byte[], byte[]> deadLetter(ConsumerRecord<?, ?> record, Exception error) {
        var topic = record.topic() + "." + consumer + ".dlq";
        var origin = record.topic() + "/" + record.partition() + "/" + record.offset();
        var reason = String.format("%.1000s", NestedExceptionUtils.getMostSpecificCause(error));

        var letter = new ProducerRecord<>(topic, (byte[]) record.key(), (byte[]) record.value());
        record.headers().forEach(letter.headers()::add);
        letter.headers()
                .add("dead-letter-reason", reason.getBytes(UTF_8))
                .add("dead-letter-at", Instant.now().toString().getBytes(UTF_8))
                .add("dead-letter-origin", origin.getBytes(UTF_8))
                .add("dead-letter-consumer", consumer.getBytes(UTF_8));
        return letter;
    }
}
