package ratings;

import jakarta.persistence.EntityManager;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

@Service
class Ratings {
    record Rated(String id, String customer, int stars) {}

    private final EntityManager entities;
    private final Outbox outbox;
    private final String topic;

    Ratings(EntityManager entities, Outbox outbox, @Value("${ratings.topic}") String topic) {
        this.entities = entities;
        this.outbox = outbox;
        this.topic = topic;
    }

    @Transactional
    public void rate(String id, String customer, int stars) {
        var rating = new Rating();
        rating.id = id;
        rating.customer = customer;
        rating.stars = stars;
        entities.merge(rating);

        outbox.append(customer, topic, new Rated(id, customer, stars), "coffee.rated");
    }
}
