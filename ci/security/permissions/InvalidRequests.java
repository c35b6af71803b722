import static org.apache.kafka.common.acl.AclOperation.*;
import static org.apache.kafka.common.protocol.ApiKeys.*;
import static org.apache.kafka.common.protocol.ApiKeys.ALTER_CONFIGS;
import static org.apache.kafka.common.protocol.ApiKeys.DESCRIBE_CONFIGS;
import static org.apache.kafka.common.resource.ResourceType.*;

import java.util.List;
import org.apache.kafka.common.acl.AclOperation;

/** Invalid requests. Nearly all brokers' checks come after that of the permission, so that strangers learn nothing. */
final class InvalidRequests {
    private static final int INVALID = 42;
    private static final List<String> NAME = List.of(Scene.INVALID);
    private static final String SETTINGS = "{validateOnly: true, resources: [{resourceType: 2, "
        + "resourceName: 'each topic', configs: [{name: 'no.such.setting', value: '1'}]}]}";

    static final List<Request> ALL = List.of(
        new Request(CREATE_ACLS, "without a name",
            "{creations: [{resourceType: 2, resourceName: '', principal: 'User:missing', host: '*', operation: 3, "
            + "permissionType: 3}]}",
            (who, s) -> Answer.all(who.may(ALTER) ? INVALID : 31)),
        new Request(CREATE_TOPICS, "with an invalid name",
            "{topics: [{name: 'in/valid', numPartitions: 1, replicationFactor: 1}]}",
            (who, s) -> Answer.each(NAME, who.may(CREATE) ? 0 : who.code(CREATE, TOPIC, Scene.INVALID))),
        new Request(CREATE_PARTITIONS, "with an invalid name",
            "{topics: [{name: 'in/valid', count: 3, assignments: null}]}",
            (who, s) -> who.each(ALTER, TOPIC, NAME)),
        // The name is checked first.
        new Request(DESCRIBE_PRODUCERS, "with an invalid name", "{topics: [{name: 'in/valid', partitionIndexes: [0]}]}",
            (who, s) -> Answer.each(NAME, 0)),
        new Request(LIST_OFFSETS, "of a partition twice",
            "{replicaId: -1, topics: [{name: 'each topic', partitions: [{}, {}]}]}",
            InvalidRequests::twice),
        new Request(ALTER_CONFIGS, "with unknown settings", SETTINGS,
            (who, s) -> who.topics(AclOperation.ALTER_CONFIGS, s)),
        new Request(INCREMENTAL_ALTER_CONFIGS, "with unknown settings", SETTINGS,
            (who, s) -> who.topics(AclOperation.ALTER_CONFIGS, s)),
        new Request(DESCRIBE_CONFIGS, "of another broker", "{resources: [{resourceType: 4, resourceName: '77'}]}",
            (who, s) -> Answer.all(who.may(AclOperation.DESCRIBE_CONFIGS) ? INVALID : 31)),
        new Request(ALTER_CLIENT_QUOTAS, "of an animal",
            "{validateOnly: true, entries: [{entity: [{entityType: 'animal', entityName: 'cat'}]}]}",
            (who, s) -> Answer.all(who.may(AclOperation.ALTER_CONFIGS) ? INVALID : 31)),
        new Request(JOIN_GROUP, "with a short timeout",
            "{groupId: 'the group', sessionTimeoutMs: 1, protocolType: 'consumer', protocols: [{name: 'range'}]}",
            (who, s) -> who.whole(READ, GROUP, s.group())),
        // The protocol is checked first.
        new Request(SYNC_GROUP, "without a protocol", "{groupId: 'the group', memberId: 'nobody'}",
            (who, s) -> Answer.nothing()).from(5),
        new Request(HEARTBEAT, "without a group", "{groupId: '', memberId: 'nobody'}",
            (who, s) -> who.whole(READ, GROUP, "")),
        new Request(CONSUMER_GROUP_HEARTBEAT, "without a member", "{groupId: 'the group', memberEpoch: 5}",
            (who, s) -> Answer.all(who.may(READ, GROUP, s.group()) ? INVALID : 30)),
        new Request(INIT_PRODUCER_ID, "with an empty id", "{transactionalId: '', transactionTimeoutMs: 1000}",
            (who, s) -> Answer.all(who.may(WRITE, TRANSACTIONAL_ID, "") ? INVALID : 53)),
        new Request(INIT_PRODUCER_ID, "without an epoch",
            "{transactionalId: 'the transaction', transactionTimeoutMs: 1000, producerId: 5}",
            (who, s) -> Answer.all(who.may(WRITE, TRANSACTIONAL_ID, s.transaction()) ? INVALID : 53)).from(3),
        // Nobody may write to these topics in a transaction of his own.
        new Request(ADD_PARTITIONS_TO_TXN, "of internal topics", "{v3AndBelowTransactionalId: 'the transaction', "
            + "v3AndBelowTopics: [{name: 'each internal topic', partitions: [0]}]}",
            (who, s) -> Answer.each(Scene.INTERNAL, who.may(WRITE, TRANSACTIONAL_ID, s.transaction()) ? 29 : 53))
            .to(3));

    private static Answer twice(Rules who, Scene s) {
        Answer answer = Answer.nothing();
        s.topics().forEach(topic -> answer.named(topic, who.may(DESCRIBE, TOPIC, topic) ? INVALID : 29));
        return answer;
    }
}
