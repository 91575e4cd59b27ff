// Stands in for kafka-reassign-partitions.sh, whose jar the brokers lack. The arguments are
// --bootstrap-server BROKERS --execute --reassignment-json-file FILE.

import com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.utils.Utils;

void main(String[] arguments) throws Exception {
    var plan = new HashMap<TopicPartition, Optional<NewPartitionReassignment>>();
    for (var entry : new ObjectMapper().readTree(Utils.readFileAsString(arguments[4])).get("partitions")) {
        var replicas = new ArrayList<Integer>();
        entry.get("replicas").forEach(id -> replicas.add(id.asInt()));
        var partition = new TopicPartition(entry.get("topic").asText(), entry.get("partition").asInt());
        plan.put(partition, Optional.of(new NewPartitionReassignment(replicas)));
    }
    try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", arguments[1]))) {
        admin.alterPartitionReassignments(plan).all().get();
    }
}
