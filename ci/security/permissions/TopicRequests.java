import static org.apache.kafka.common.acl.AclOperation.*;
import static org.apache.kafka.common.acl.AclOperation.DESCRIBE_CONFIGS;
import static org.apache.kafka.common.protocol.ApiKeys.*;
import static org.apache.kafka.common.resource.ResourceType.*;

import java.util.List;

/** Requests about topics and their records. */
final class TopicRequests {
    static final List<Request> ALL = List.of(
        new Request(PRODUCE, "", "{acks: -1, topicData: [{name: 'each topic', partitionData: [{records: 'plain'}]}]}",
            (who, s) -> who.topics(WRITE, s)).from(3).idsFrom(13),
        // Without a response, a closed connection is the only sign of a refusal.
        new Request(PRODUCE, "without a response",
            "{acks: 0, topicData: [{name: 'each existing topic', partitionData: [{records: 'plain'}]}]}",
            (who, s) -> s.existing().stream().allMatch(topic -> who.may(WRITE, TOPIC, topic))
                ? Answer.nothing() : Answer.closed()).from(3).idsFrom(13),
        new Request(PRODUCE, "in a transaction", "{acks: -1, transactionalId: 'the transaction', "
            + "topicData: [{name: 'each topic', partitionData: [{records: 'transactional'}]}]}",
            (who, s) -> who.may(WRITE, TRANSACTIONAL_ID, s.transaction())
                ? who.topics(WRITE, s) : Answer.each(s.topics(), 53)).from(3).idsFrom(13),
        new Request(FETCH, "",
            "{sessionEpoch: -1, topics: [{topic: 'each topic', partitions: [{partitionMaxBytes: 1000}]}]}",
            (who, s) -> who.topics(READ, s)).idsFrom(13),
        new Request(FETCH, "by a follower",
            "{sessionEpoch: -1, replicaId: 77, topics: [{topic: 'each topic', partitions: [{}]}]}",
            TopicRequests::followed).to(14).idsFrom(13),
        new Request(FETCH, "by a follower, with its state",
            "{sessionEpoch: -1, replicaState: {replicaId: 77}, topics: [{topic: 'each topic', partitions: [{}]}]}",
            TopicRequests::followed).from(15).idsFrom(13),
        new Request(LIST_OFFSETS, "", "{replicaId: -1, topics: [{name: 'each topic', partitions: [{timestamp: -1}]}]}",
            (who, s) -> who.topics(DESCRIBE, s)),
        new Request(METADATA, "", "{topics: [{name: 'each existing topic'}]}",
            (who, s) -> who.each(DESCRIBE, TOPIC, s.existing())),
        new Request(METADATA, "with operations on topics",
            "{topics: [{name: 'each existing topic'}], includeTopicAuthorizedOperations: true}",
            (who, s) -> who.each(DESCRIBE, TOPIC, s.existing()).and(operations(who, s.existing()))).from(8),
        new Request(METADATA, "with operations on the cluster",
            "{topics: [], includeClusterAuthorizedOperations: true}",
            (who, s) -> ClusterRequests.operations(who)).from(8).to(10),
        new Request(METADATA, "by ID", "{topics: [{name: null, topicId: 'each topic'}]}",
            (who, s) -> who.topics(DESCRIBE, s)).from(12).idsFrom(12),
        new Request(METADATA, "of all topics", "{topics: null}",
            (who, s) -> who.visible(TOPIC, Scene.allTopics())).from(1),
        new Request(METADATA, "of all topics, without a list", "{topics: []}",
            (who, s) -> who.visible(TOPIC, Scene.allTopics())).to(0),
        new Request(METADATA, "that creates a topic", "{topics: [{name: 'in/valid'}]}",
            (who, s) -> Answer.each(List.of(Scene.INVALID), who.may(DESCRIBE, TOPIC, Scene.INVALID)
                && mayCreate(who, Scene.INVALID) ? 0 : 29)),
        new Request(DESCRIBE_TOPIC_PARTITIONS, "", "{topics: [{name: 'each topic'}]}",
            (who, s) -> who.topics(DESCRIBE, s).and(operations(who, s.topics()))),
        new Request(DESCRIBE_TOPIC_PARTITIONS, "of all topics", "{}",
            (who, s) -> who.visible(TOPIC, Scene.allTopics()).and(operations(who, Scene.allTopics()))),
        new Request(CREATE_TOPICS, "",
            "{validateOnly: true, topics: [{name: 'missing', numPartitions: 1, replicationFactor: 1}]}",
            (who, s) -> Answer.each(List.of(Scene.MISSING), mayCreate(who, Scene.MISSING) ? 0 : 29)).to(4),
        new Request(CREATE_TOPICS, "with a response about settings",
            "{validateOnly: true, topics: [{name: 'missing', numPartitions: 1, replicationFactor: 1}]}",
            TopicRequests::created).from(5),
        new Request(CREATE_PARTITIONS, "",
            "{validateOnly: true, topics: [{name: 'each topic', count: 3, assignments: null}]}",
            (who, s) -> who.topics(ALTER, s)),
        // Who may delete topics of the cluster may delete all of them.
        new Request(DELETE_TOPICS, "", "{topicNames: ['each existing topic']}",
            (who, s) -> who.may(DELETE) ? Answer.each(s.existing(), 0) : who.each(DELETE, TOPIC, s.existing()))
            .to(5).onlyIfRefused(),
        new Request(DELETE_TOPICS, "of a missing name", "{topicNames: ['missing']}", TopicRequests::deletedName).to(5),
        new Request(DELETE_TOPICS, "of a missing topic", "{topics: [{name: 'missing'}]}",
            TopicRequests::deletedName).from(6),
        new Request(DELETE_TOPICS, "by ID", "{topics: [{name: null, topicId: 'each existing topic'}]}",
            TopicRequests::deletedById).from(6).onlyIfRefused(),
        new Request(DELETE_RECORDS, "", "{topics: [{name: 'each topic', partitions: [{offset: 0}]}]}",
            (who, s) -> who.topics(DELETE, s)),
        new Request(OFFSET_FOR_LEADER_EPOCH, "",
            "{replicaId: -1, topics: [{topic: 'each topic', partitions: [{leaderEpoch: 0}]}]}",
            (who, s) -> who.may(CLUSTER_ACTION) ? Answer.each(s.topics(), 0) : who.topics(DESCRIBE, s)),
        new Request(DESCRIBE_PRODUCERS, "", "{topics: [{name: 'each topic', partitionIndexes: [0]}]}",
            (who, s) -> who.topics(READ, s)));

    private static Answer followed(Rules who, Scene s) {
        return Answer.each(s.topics(), who.may(CLUSTER_ACTION) ? 0 : 29);
    }

    private static boolean mayCreate(Rules who, String topic) {
        return who.may(CREATE) || who.may(CREATE, TOPIC, topic);
    }

    /** The operations on those topics that the client may see. */
    private static Answer operations(Rules who, List<String> topics) {
        Answer answer = Answer.nothing();
        for (String topic : topics) {
            if (who.may(DESCRIBE, TOPIC, topic)) answer.operations(topic, who.operations(TOPIC, topic));
        }
        return answer;
    }

    /** A client that may create a topic, but not see its settings, gets an error for the settings alone. */
    private static Answer created(Rules who, Scene s) {
        if (!mayCreate(who, Scene.MISSING)) return Answer.each(List.of(Scene.MISSING), 29);
        Answer answer = Answer.each(List.of(Scene.MISSING), 0);
        boolean isOpen = who.may(DESCRIBE_CONFIGS, TOPIC, Scene.MISSING);
        return isOpen ? answer : answer.named("configs of " + Scene.MISSING, 29);
    }

    /** Only clients that may see the topic learn that it doesn't exist. */
    private static Answer deletedName(Rules who, Scene s) {
        return Answer.each(List.of(Scene.MISSING), who.may(DELETE) ? 0 : who.code(DESCRIBE, TOPIC, Scene.MISSING));
    }

    /** The refusal has the topic's name if the client may see the topic. */
    private static Answer deletedById(Rules who, Scene s) {
        Answer answer = Answer.nothing();
        for (String topic : s.existing()) {
            if (who.may(DELETE) || who.may(DELETE, TOPIC, topic)) answer.named(topic, 0);
            else if (who.may(DESCRIBE, TOPIC, topic)) answer.refused(topic, "29 with name and ID");
            else answer.named(topic, 29);
        }
        return answer;
    }
}
