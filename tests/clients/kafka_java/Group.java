import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.clients.admin.ConsumerGroupDescription;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;

/** Consumers of one group and one topic, each in a thread. It fails if two hold a partition, or if a record is read twice. */
final class Group implements AutoCloseable {
    static final int PARTITIONS = 6;

    final String name;
    private final Brokers brokers;
    private final Producer<String, String> producer;
    private final List<Member> members = new ArrayList<>();
    private final Map<TopicPartition, Member> owners = new ConcurrentHashMap<>();
    private final Set<String> unread = ConcurrentHashMap.newKeySet();
    private final Queue<Throwable> faults = new ConcurrentLinkedQueue<>();

    Group(Brokers brokers, String name) throws Exception {
        this.brokers = brokers;
        this.name = brokers.createTopic(name, PARTITIONS);
        producer = brokers.producer();
    }

    Member join(String protocol, Object... settings) {
        var config = brokers.config(settings);
        config.putAll(Map.of("group.id", name, "group.protocol", protocol, "auto.commit.interval.ms", 2000));
        if (protocol.equals("classic")) config.put("heartbeat.interval.ms", 500);
        var member = new Member(new KafkaConsumer<>(config));
        members.add(member);
        member.start();
        return member;
    }

    /** Waits until the members have equal shares, and have read a new record of each partition. */
    void settle() throws Exception {
        await("equal shares", () -> members.stream().allMatch(member -> member.partitions().size() == PARTITIONS / members.size()));
        for (int partition = 0; partition < PARTITIONS; partition++) {
            var value = UUID.randomUUID().toString();
            unread.add(value);
            producer.send(new ProducerRecord<>(name, partition, null, value));
        }
        await("the new records", unread::isEmpty);
    }

    ConsumerGroupDescription describe() throws Exception {
        return brokers.admin.describeConsumerGroups(List.of(name)).all().get().get(name);
    }

    void awaitStable(GroupType type) throws Exception {
        await("a stable group of type " + type, () -> describe().type() == type && describe().groupState() == GroupState.STABLE);
    }

    /** The sum of the committed offsets. */
    long committed() throws Exception {
        var offsets = brokers.admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get();
        return offsets.values().stream().mapToLong(OffsetAndMetadata::offset).sum();
    }

    void await(String what, Callable<Boolean> condition) throws Exception {
        Expect.eventually(what, () -> !faults.isEmpty() || condition.call());
        if (!faults.isEmpty()) throw new AssertionError("a member failed", faults.peek());
    }

    @Override
    public void close() throws Exception {
        while (!members.isEmpty()) members.get(0).leave();
        producer.close();
    }

    final class Member extends Thread implements ConsumerRebalanceListener {
        /** How many partitions it has gained or given up. */
        final AtomicInteger moves = new AtomicInteger();
        private final Consumer<String, String> consumer;
        private volatile boolean isLeaving;

        private Member(Consumer<String, String> consumer) {
            this.consumer = consumer;
        }

        List<Integer> partitions() {
            return owners.keySet().stream().filter(each -> owners.get(each) == this).map(TopicPartition::partition).sorted().toList();
        }

        void leave() throws Exception {
            isLeaving = true;
            members.remove(this);
            await("the member's end", () -> !isAlive());
        }

        @Override
        public void run() {
            try (consumer) {
                consumer.subscribe(List.of(name), this);
                while (!isLeaving) {
                    var records = consumer.poll(Duration.ofMillis(100));
                    records.forEach(record -> Expect.that(unread.remove(record.value()), "one delivery of " + record));
                }
            } catch (RuntimeException | AssertionError error) {
                faults.add(error);
            }
        }

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            moves.addAndGet(partitions.size());
            for (var partition : partitions) {
                if (owners.put(partition, this) != null) faults.add(new AssertionError("two members hold " + partition));
            }
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            moves.addAndGet(partitions.size());
            partitions.forEach(partition -> owners.remove(partition, this));
        }

        @Override
        public void onPartitionsLost(Collection<TopicPartition> partitions) {
            if (!isLeaving) faults.add(new AssertionError("a member was fenced, and lost " + partitions));
            onPartitionsRevoked(partitions);
        }
    }
}
