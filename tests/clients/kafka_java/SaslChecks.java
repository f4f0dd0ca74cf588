import java.util.*;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.*;

/** Every mechanism, with the token `shop`, which is limited to the prefix `shop.`. */
final class SaslChecks {
    static void run(Brokers brokers) throws Exception {
        var token = System.getProperty("token");
        for (var mechanism : List.of("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")) {
            var own = "shop." + mechanism;
            var foreign = brokers.createTopic("bank." + mechanism, 1);
            try (var admin = Admin.create(brokers.config(login(mechanism, token + "x")))) {
                Expect.failure(SaslAuthenticationException.class, () -> admin.listTopics().names().get());
            }
            try (var admin = Admin.create(brokers.config(login(mechanism, token)));
                    var producer = brokers.producer(login(mechanism, token, "transactional.id", own));
                    var consumer = brokers.consumer(login(mechanism, token, "group.id", own, "group.protocol", "consumer"))) {
                admin.createTopics(List.of(new NewTopic(own, 1, (short) 1))).all().get();
                Expect.failure(TopicAuthorizationException.class, () -> admin.deleteTopics(List.of(foreign)).all().get());
                producer.initTransactions();
                ProducerChecks.begin(producer, own, "order");
                producer.commitTransaction();
                // The pattern fits the foreign topic too.
                consumer.subscribe(new SubscriptionPattern(".*" + mechanism));
                Expect.equal(List.of("order"), Brokers.read(consumer, 1));
                var member = admin.describeConsumerGroups(List.of(own)).all().get().get(own).members().iterator().next();
                Expect.equal(Set.of(new TopicPartition(own, 0)), member.assignment().topicPartitions());
            }
        }
    }

    private static Object[] login(String mechanism, String password, Object... more) {
        var module = "org.apache.kafka.common.security." + (mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule");
        var settings = Stream.of(
            "security.protocol", System.getProperty("login.security.protocol", "SASL_PLAINTEXT"),
            "sasl.mechanism", mechanism,
            "sasl.jaas.config", "%s required username=\"shop\" password=\"%s\";".formatted(module, password));
        return Stream.concat(settings, Stream.of(more)).toArray();
    }
}
