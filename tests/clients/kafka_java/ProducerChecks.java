import java.time.Duration;
import java.util.*;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ApplicationRecoverableException;

/** The idempotent producer, and transactions. */
final class ProducerChecks {
    /** Records of every codec get consecutive offsets, and come back in order. */
    static void codecs(Brokers brokers) throws Exception {
        var topic = brokers.createTopic("codecs", 1);
        var values = new ArrayList<String>();
        var results = new ArrayList<Future<RecordMetadata>>();
        for (var codec : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
            try (var producer = brokers.producer("compression.type", codec, "batch.size", 1000)) {
                for (int number = 0; number < 200; number++) {
                    values.add(codec + number);
                    results.add(producer.send(new ProducerRecord<>(topic, "key", codec + number)));
                }
            }
        }
        for (int offset = 0; offset < results.size(); offset++) Expect.equal((long) offset, results.get(offset).get().offset());
        try (var consumer = brokers.consumer()) {
            consumer.assign(List.of(new TopicPartition(topic, 0)));
            Expect.equal(values, Brokers.read(consumer, values.size()));
        }
    }

    /** Records and offsets commit together. A consumer that has lost its partition is fenced, and so is a replaced producer. */
    static void transactions(Brokers brokers, String protocol) throws Exception {
        var name = "transactions-" + protocol;
        var input = new TopicPartition(brokers.createTopic(name + "-in", 1), 0);
        var output = brokers.createTopic(name + "-out", 1);
        try (var producer = brokers.producer("transactional.id", name);
                var successor = brokers.producer("transactional.id", name);
                var consumer = brokers.consumer("group.id", name, "group.protocol", protocol, "enable.auto.commit", false,
                    "isolation.level", "read_committed")) {
            producer.initTransactions();
            consumer.subscribe(List.of(input.topic()));
            Expect.eventually("the input", () -> consumer.poll(Duration.ofMillis(50)).isEmpty() && consumer.assignment().contains(input));
            var member = consumer.groupMetadata();
            begin(producer, output, "committed");
            producer.sendOffsetsToTransaction(Map.of(input, new OffsetAndMetadata(1)), member);
            producer.commitTransaction();
            begin(producer, output, "aborted");
            producer.sendOffsetsToTransaction(Map.of(input, new OffsetAndMetadata(2)), member);
            producer.abortTransaction();

            consumer.subscribe(List.of(output));
            Expect.equal(List.of("committed"), Brokers.read(consumer, 1));
            begin(producer, output, "stale");
            Expect.failure(CommitFailedException.class, () -> producer.sendOffsetsToTransaction(Map.of(input, new OffsetAndMetadata(3)), member));
            producer.abortTransaction();

            begin(producer, output, "fenced");
            successor.initTransactions();
            Expect.failure(ApplicationRecoverableException.class, producer::commitTransaction);
            begin(successor, output, "last");
            successor.commitTransaction();
            Expect.equal(List.of("last"), Brokers.read(consumer, 1));
            Expect.equal(1L, consumer.committed(Set.of(input)).get(input).offset());
        }
    }

    static void begin(Producer<String, String> producer, String topic, String value) throws Exception {
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(topic, value)).get();
    }
}
