import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.errors.*;

/** Consumer groups of both protocols. */
final class GroupChecks {
    /** Members come and go, and Admin lists, describes, resets and deletes their group. */
    static void lifecycle(Brokers brokers, String protocol) throws Exception {
        var admin = brokers.admin;
        try (var group = new Group(brokers, "group-" + protocol)) {
            var members = new ArrayList<Group.Member>();
            while (members.size() < 3) {
                members.add(group.join(protocol));
                group.settle();
            }
            group.awaitStable(GroupType.parse(protocol));
            Expect.equal(List.of(2, 2, 2), group.describe().members().stream().map(each -> each.assignment().topicPartitions().size()).toList());
            for (var type : List.of(GroupType.CLASSIC, GroupType.CONSUMER)) {
                group.await("the listing of type " + type, () -> {
                    var listed = admin.listGroups(new ListGroupsOptions().withTypes(Set.of(type))).all().get();
                    return listed.stream().anyMatch(each -> each.groupId().equals(group.name)) == (type == GroupType.parse(protocol));
                });
            }
            var reset = Map.of(new TopicPartition(group.name, 0), new OffsetAndMetadata(1));
            Expect.failure(GroupNotEmptyException.class, () -> admin.deleteConsumerGroups(List.of(group.name)).all().get());
            Expect.failure(UnknownMemberIdException.class, () -> admin.alterConsumerGroupOffsets(group.name, reset).all().get());
            Expect.failure(GroupSubscribedToTopicException.class, () -> admin.deleteConsumerGroupOffsets(group.name, reset.keySet()).all().get());

            group.await("the automatic commits", () -> group.committed() == 18);
            for (var member : members) member.leave();
            group.await("an empty group", () -> group.describe().groupState() == GroupState.EMPTY);
            admin.alterConsumerGroupOffsets(group.name, reset).all().get();
            Expect.equal(16L, group.committed());
            admin.deleteConsumerGroupOffsets(group.name, reset.keySet()).all().get();
            var all = new ListConsumerGroupOffsetsSpec();
            var offsets = admin.listConsumerGroupOffsets(Map.of(group.name, all, "unused", all)).all().get();
            Expect.equal(List.of(5, 0), List.of(offsets.get(group.name).size(), offsets.get("unused").size()));
            admin.deleteConsumerGroups(List.of(group.name)).all().get();
            Expect.equal(0L, group.committed());
        }
    }

    /** A running group changes to the consumer protocol and back, one member at a time. */
    static void migration(Brokers brokers, String assignor) throws Exception {
        Object[] classic = {"partition.assignment.strategy", "org.apache.kafka.clients.consumer." + assignor};
        try (var group = new Group(brokers, "migration-" + assignor)) {
            var old = List.of(group.join("classic", classic), group.join("classic", classic));
            group.settle();
            var upgraded = group.join("consumer");
            group.settle();
            group.awaitStable(GroupType.CONSUMER);
            Expect.equal(List.of(false, false, true), group.describe().members().stream().map(each -> each.upgraded().orElseThrow()).sorted().toList());
            for (var member : old) {
                member.leave();
                group.settle();
            }
            group.join("classic", classic);
            group.join("classic", classic);
            group.settle();
            upgraded.leave();
            group.awaitStable(GroupType.CLASSIC);
            group.settle();
        }
    }

    /** The broker matches a pattern, and follows topics that appear, grow and go. */
    static void patterns(Brokers brokers) throws Exception {
        brokers.createTopic("pattern-1", 1);
        brokers.createTopic("pattern-1-more", 9);
        try (var consumer = brokers.consumer("group.id", "patterns", "group.protocol", "consumer", "enable.auto.commit", false,
                "allow.auto.create.topics", false)) {
            consumer.subscribe(new SubscriptionPattern("pattern-\\d"));
            awaitPartitions(consumer, 1);
            brokers.createTopic("pattern-2", 2);
            awaitPartitions(consumer, 3);
            brokers.admin.createPartitions(Map.of("pattern-2", NewPartitions.increaseTo(4))).all().get();
            awaitPartitions(consumer, 5);
            brokers.admin.deleteTopics(List.of("pattern-1")).all().get();
            awaitPartitions(consumer, 4);
        }
        expectRefusal(brokers, InvalidRegularExpression.class, "(", "group.id", "patterns");
        expectRefusal(brokers, UnsupportedAssignorException.class, "a", "group.id", "patterns", "group.remote.assignor", "sticky");
    }

    /** A static member restarts without disturbing the other, and Admin removes one that stays away. */
    static void staticMembers(Brokers brokers) throws Exception {
        try (var group = new Group(brokers, "static-members")) {
            var first = group.join("consumer", "group.instance.id", "a", "group.remote.assignor", "range");
            var second = group.join("consumer", "group.instance.id", "b");
            group.settle();
            expectRefusal(brokers, UnreleasedInstanceIdException.class, "a", "group.id", group.name, "group.instance.id", "b");
            int moves = first.moves.get();
            leaveStatically(group, second);
            second = group.join("consumer", "group.instance.id", "b");
            group.settle();
            Expect.equal(List.of(moves, List.of(3, 4, 5), "range"), List.of(first.moves.get(), second.partitions(), group.describe().partitionAssignor()));
            leaveStatically(group, second);
            var removal = new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove("b")));
            brokers.admin.removeMembersFromConsumerGroup(group.name, removal).all().get();
            group.settle();
        }
    }

    /** Another coordinator continues a group without a rebalance. All groups have the same one, as there is one Raft group. */
    static void killedCoordinator(Brokers brokers) throws Exception {
        try (var classic = new Group(brokers, "killed-classic"); var modern = new Group(brokers, "killed-consumer")) {
            var members = List.of(classic.join("classic"), classic.join("classic"), modern.join("consumer"), modern.join("consumer"));
            var groups = List.of(classic, modern);
            for (var group : groups) group.settle();
            modern.awaitStable(GroupType.CONSUMER);
            var before = modern.describe();
            var moves = members.stream().map(member -> member.moves.get()).toList();
            brokers.kill(before.coordinator().id());
            for (var group : groups) group.settle();
            for (var group : groups) group.await("commits at the new coordinator", () -> group.committed() == 12);
            Expect.equal(moves, members.stream().map(member -> member.moves.get()).toList());
            Expect.equal(before.groupEpoch(), modern.describe().groupEpoch());
            modern.join("consumer");
            modern.settle();
        }
    }

    private static void leaveStatically(Group group, Group.Member member) throws Exception {
        member.leave();
        group.await("the departure", () -> group.describe().members().stream().anyMatch(each -> each.memberEpoch().orElseThrow() == -2));
    }

    private static void awaitPartitions(Consumer<String, String> consumer, int count) throws Exception {
        Expect.eventually(count + " partitions", () -> consumer.poll(Duration.ofMillis(100)).isEmpty() && consumer.assignment().size() == count);
    }

    private static void expectRefusal(Brokers brokers, Class<? extends Throwable> type, String pattern, Object... settings) throws Exception {
        var config = brokers.config(settings);
        config.put("group.protocol", "consumer");
        try (var consumer = new KafkaConsumer<String, String>(config)) {
            consumer.subscribe(new SubscriptionPattern(pattern));
            Expect.failure(type, () -> Brokers.read(consumer, 1));
        }
    }
}
