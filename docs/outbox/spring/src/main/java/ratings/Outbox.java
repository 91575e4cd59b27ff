package ratings;

import jakarta.persistence.EntityManager;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import tools.jackson.databind.json.JsonMapper;

@Component
class Outbox {
    private final EntityManager entities;
    private final JsonMapper json;

    Outbox(EntityManager entities, JsonMapper json) {
        this.entities = entities;
        this.json = json;
    }

    /** Fails outside a transaction, where the event would commit on its own. */
    @Transactional(propagation = Propagation.MANDATORY)
    public void append(String aggregateId, String topic, Object payload, String type) {
        // Every writer must lock its rows before the aggregate. Writers that differ in this order deadlock.
        entities.flush();

        entities.createNativeQuery("select brew.outbox_append(?, ?, cast(? as jsonb), ?)")
                .setParameter(1, aggregateId)
                .setParameter(2, topic)
                .setParameter(3, json.writeValueAsString(payload))
                .setParameter(4, type)
                .getSingleResult();
    }
}
