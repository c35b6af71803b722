import static org.apache.kafka.common.acl.AclOperation.*;
import static org.apache.kafka.common.protocol.ApiKeys.*;
import static org.apache.kafka.common.protocol.ApiKeys.ALTER_CONFIGS;
import static org.apache.kafka.common.protocol.ApiKeys.DESCRIBE_CONFIGS;
import static org.apache.kafka.common.resource.ResourceType.*;

import java.util.List;
import org.apache.kafka.common.acl.AclOperation;

/** Requests about the cluster, its settings and its users. What they would change doesn't exist. */
final class ClusterRequests {
    private static final List<String> MISSING = List.of(Scene.MISSING);
    private static final String FILTER = "resourceTypeFilter: 1, resourceNameFilter: null, patternTypeFilter: 1, "
        + "principalFilter: 'User:nobody', hostFilter: null, operation: 1, permissionType: 1";
    /** The codes of resources that have settings are 2 for topics, 4 for brokers, 8 for loggers and 32 for groups. */
    private static final String RESOURCES = "{resourceType: 2, resourceName: 'a topic'}, "
        + "{resourceType: 4, resourceName: '1'}, {resourceType: 32, resourceName: 'the group'}";

    static final List<Request> ALL = List.of(
        new Request(SASL_HANDSHAKE, "", "{mechanism: 'PLAIN'}", ClusterRequests::everybody),
        new Request(API_VERSIONS, "", "{clientSoftwareName: 'test', clientSoftwareVersion: '1'}",
            ClusterRequests::everybody),
        new Request(DESCRIBE_CLUSTER, "", "{includeClusterAuthorizedOperations: true}", (who, s) -> operations(who)),
        new Request(DESCRIBE_ACLS, "", "{" + FILTER + "}", (who, s) -> who.cluster(DESCRIBE)),
        new Request(CREATE_ACLS, "", "{creations: [{resourceType: 2, resourceName: 'missing', "
            + "principal: 'User:missing', host: '*', operation: 3, permissionType: 3}]}",
            (who, s) -> who.cluster(ALTER)),
        new Request(DELETE_ACLS, "", "{filters: [{" + FILTER + "}]}", (who, s) -> who.cluster(ALTER)),
        new Request(DESCRIBE_CONFIGS, "", "{resources: [" + RESOURCES + "]}",
            (who, s) -> configs(who, AclOperation.DESCRIBE_CONFIGS, s)),
        new Request(DESCRIBE_CONFIGS, "of a logger", "{resources: [{resourceType: 8, resourceName: '1'}]}",
            (who, s) -> Answer.each(List.of(Scene.BROKER), who.may(AclOperation.DESCRIBE_CONFIGS) ? 0 : 31)),
        new Request(ALTER_CONFIGS, "", "{validateOnly: true, resources: [" + RESOURCES + "]}",
            (who, s) -> configs(who, AclOperation.ALTER_CONFIGS, s)),
        new Request(INCREMENTAL_ALTER_CONFIGS, "", "{validateOnly: true, resources: [" + RESOURCES + "]}",
            (who, s) -> configs(who, AclOperation.ALTER_CONFIGS, s)),
        new Request(LIST_CONFIG_RESOURCES, "of clients", "{}",
            (who, s) -> who.cluster(AclOperation.DESCRIBE_CONFIGS)).to(0),
        new Request(LIST_CONFIG_RESOURCES, "", "{}", (who, s) -> who.may(AclOperation.DESCRIBE_CONFIGS)
            ? Answer.each(Scene.allTopics(), 0).named(Scene.BROKER, 0) : Answer.all(31)).from(1),
        new Request(DESCRIBE_LOG_DIRS, "", "{topics: [{topic: 'each topic', partitions: [0]}]}",
            (who, s) -> who.may(DESCRIBE) ? Answer.each(s.existing(), 0) : Answer.all(s.version() < 3 ? 0 : 31)),
        new Request(ALTER_REPLICA_LOG_DIRS, "", "{dirs: [{path: '/missing', topics: [{name: 'missing', partitions: [0]}]}]}",
            (who, s) -> Answer.each(MISSING, who.may(ALTER) ? 0 : 31)),
        new Request(ELECT_LEADERS, "", "{topicPartitions: [{topic: 'missing', partitions: [0]}]}",
            (who, s) -> who.may(ALTER) ? Answer.each(MISSING, 0)
                : Answer.each(MISSING, 31).and(Answer.all(s.version() == 0 ? 0 : 31))),
        new Request(ALTER_PARTITION_REASSIGNMENTS, "", "{topics: [{name: 'missing', partitions: [{replicas: null}]}]}",
            (who, s) -> who.may(ALTER) ? Answer.each(MISSING, 0) : Answer.each(MISSING, 31).and(Answer.all(31))),
        new Request(LIST_PARTITION_REASSIGNMENTS, "", "{topics: null}", (who, s) -> who.cluster(DESCRIBE)),
        new Request(DESCRIBE_CLIENT_QUOTAS, "", "{}", (who, s) -> who.cluster(AclOperation.DESCRIBE_CONFIGS)),
        new Request(ALTER_CLIENT_QUOTAS, "", "{validateOnly: true, entries: [{entity: [{entityType: 'user', "
            + "entityName: 'nobody'}], ops: [{key: 'producer_byte_rate', value: 1000000}]}]}",
            (who, s) -> who.cluster(AclOperation.ALTER_CONFIGS)),
        new Request(DESCRIBE_USER_SCRAM_CREDENTIALS, "", "{users: [{name: 'nobody'}]}",
            (who, s) -> who.cluster(DESCRIBE)),
        new Request(ALTER_USER_SCRAM_CREDENTIALS, "", "{deletions: [{name: 'nobody', mechanism: 1}]}",
            (who, s) -> who.cluster(ALTER)),
        new Request(DESCRIBE_QUORUM, "", "{topics: [{topicName: '__cluster_metadata', partitions: [{}]}]}",
            (who, s) -> who.cluster(DESCRIBE)),
        new Request(UPDATE_FEATURES, "", "{featureUpdates: [{feature: 'missing', maxVersionLevel: 1}]}",
            (who, s) -> who.cluster(ALTER)),
        new Request(UNREGISTER_BROKER, "", "{brokerId: 77}", (who, s) -> who.cluster(ALTER)),
        new Request(ADD_RAFT_VOTER, "", "{clusterId: 'another', voterId: 77, voterDirectoryId: 'new', "
            + "listeners: [{name: 'CONTROLLER', host: 'localhost', port: 1}]}", (who, s) -> who.cluster(ALTER)),
        new Request(REMOVE_RAFT_VOTER, "", "{clusterId: 'another', voterId: 77, voterDirectoryId: 'new'}",
            (who, s) -> who.cluster(ALTER)));

    private static Answer everybody(Rules who, Scene s) {
        return Answer.nothing();
    }

    /** Clients that may not describe the cluster aren't refused, but have no operations. */
    static Answer operations(Rules who) {
        return Answer.nothing().operations("all", who.may(DESCRIBE) ? who.operations(CLUSTER, Rules.CLUSTER_NAME) : 0);
    }

    /** The settings of brokers belong to the cluster. */
    private static Answer configs(Rules who, AclOperation operation, Scene s) {
        return who.each(operation, TOPIC, s.topics().subList(0, 1)).and(who.each(operation, GROUP, List.of(s.group())))
            .named(Scene.BROKER, who.may(operation) ? 0 : 31);
    }
}
