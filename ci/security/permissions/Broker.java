import static org.apache.kafka.common.protocol.ApiKeys.*;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.message.AddPartitionsToTxnRequestData.*;
import org.apache.kafka.common.message.CreateTopicsRequestData.*;
import org.apache.kafka.common.message.OffsetCommitRequestData.*;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.network.RequestConvertToJson;

/** A broker under test. Its listeners have consecutive ports: with SASL, with SASL and short sessions, without any. */
final class Broker implements AutoCloseable {
    private static final int PATIENCE_MS = 60_000;
    private static final int PAUSE_MS = 50;
    private static final int HEARTBEAT_MS = 5000;
    /** Users or ACLs that are created at a time. */
    private static final int BATCH = 500;

    final String name;
    private final int port;
    private final Connection admin;
    private final Map<String, Uuid> ids = new HashMap<>();
    /** What the test's resources are called in responses. */
    private final Map<String, String> names = new HashMap<>();
    private final ScheduledExecutorService member = Executors.newSingleThreadScheduledExecutor();

    Broker(String name, int port) throws Exception {
        this.name = name;
        this.port = port;
        admin = repeat("login", this::connectAdmin);
    }

    private Connection connectAdmin() throws Exception {
        Connection connection = new Connection("127.0.0.1", port);
        connection.logIn("PLAIN", User.ROOT, true);
        return connection;
    }

    /** Repeats something until it succeeds. */
    private <T> T repeat(String what, Callable<T> attempt) throws Exception {
        long end = System.currentTimeMillis() + PATIENCE_MS;
        while (true) {
            try {
                return attempt.call();
            } catch (IOException e) {
                if (System.currentTimeMillis() > end) throw new IOException(name + ", " + what + " fails", e);
                Thread.sleep(PAUSE_MS);
            }
        }
    }

    /** Repeats a request until its response has no errors. */
    private JsonNode succeed(ApiKeys api, int version, ApiMessage body) throws Exception {
        return repeat(api.name, () -> {
            AbstractResponse response = admin.ask(api, (short) version, body);
            if (response == null) throw new IllegalStateException(name + " has closed the connection after " + api);
            JsonNode json = RequestConvertToJson.response(response, (short) version);
            for (JsonNode code : json.findValues("errorCode")) if (code.asInt() != 0) throw new IOException("" + json);
            return json;
        });
    }

    /** The versions of each API that both the broker and Kafka's own classes support. */
    Map<ApiKeys, List<Short>> versions() throws Exception {
        Map<ApiKeys, List<Short>> all = new TreeMap<>();
        for (JsonNode api : succeed(API_VERSIONS, 0, new ApiVersionsRequestData()).get("apiKeys")) {
            int key = api.get("apiKey").asInt();
            if (!ApiKeys.hasId(key)) continue;
            int min = api.get("minVersion").asInt(), max = api.get("maxVersion").asInt();
            all.put(ApiKeys.forId(key), ApiKeys.forId(key).allVersions().stream()
                .filter(version -> version >= min && version <= max).toList());
        }
        return all;
    }

    /** Creates everything that the requests name, and the users with their ACLs. */
    void prepare(Collection<User> users) throws Exception {
        var topics = new CreatableTopicCollection();
        Scene.TOPICS.forEach(topic -> topics.add(
            new CreatableTopic().setName(topic).setNumPartitions(2).setReplicationFactor((short) 1)));
        succeed(CREATE_TOPICS, 7, new CreateTopicsRequestData().setTimeoutMs(PATIENCE_MS).setTopics(topics));
        for (String group : Scene.GROUPS) createGroup(group);
        joinCrew();
        for (String transaction : Scene.TRANSACTIONS) beginTransaction(transaction);
        if (versions().containsKey(CREATE_DELEGATION_TOKEN)) {
            succeed(CREATE_DELEGATION_TOKEN, 3, new CreateDelegationTokenRequestData().setMaxLifetimeMs(-1)
                .setOwnerPrincipalType("User").setOwnerPrincipalName(Scene.LENDER));
        }
        createShareStateTopic();
        createUsers(users.stream().filter(user -> !Set.of(User.ROOT, User.ANONYMOUS).contains(user.name())).toList());
        List<AclBinding> acls = new ArrayList<>(User.FOR_ALL);
        users.forEach(user -> acls.addAll(user.acls()));
        createAcls(acls.stream().distinct().toList());
        learnNames();
    }

    /** The first request lets Apache Kafka create the topic, and the second Ringlog. Neither creates a group. */
    private void createShareStateTopic() throws Exception {
        var find = new FindCoordinatorRequestData().setKeyType((byte) 2)
            .setCoordinatorKeys(List.of("any:" + Scene.UNKNOWN_ID + ":0"));
        var alter = new AlterShareGroupOffsetsRequestData().setGroupId(Scene.CREW);
        try (Connection own = connectAdmin()) {
            own.ask(FIND_COORDINATOR, (short) 6, find);
            own.ask(ALTER_SHARE_GROUP_OFFSETS, (short) 0, alter);
        }
        repeat("the topic of share states", () -> {
            var topics = succeed(METADATA, 12, new MetadataRequestData().setTopics(null)).findValuesAsText("name");
            if (!topics.containsAll(Scene.INTERNAL)) throw new IOException("there are only " + topics);
            return topics;
        });
    }

    private void createGroup(String group) throws Exception {
        succeed(FIND_COORDINATOR, 4, new FindCoordinatorRequestData().setCoordinatorKeys(List.of(group)));
        var partitions = List.of(new OffsetCommitRequestPartition().setCommittedOffset(1));
        succeed(OFFSET_COMMIT, 8, new OffsetCommitRequestData().setGroupId(group).setTopics(Scene.TOPICS.stream()
            .map(topic -> new OffsetCommitRequestTopic().setName(topic).setPartitions(partitions)).toList()));
    }

    /** Adds a member to the group, waits until it has partitions, and keeps it alive. */
    private void joinCrew() throws Exception {
        var heartbeat = new ConsumerGroupHeartbeatRequestData().setGroupId(Scene.CREW).setMemberId("sailor")
            .setRebalanceTimeoutMs(PATIENCE_MS).setSubscribedTopicNames(Scene.BUSY).setTopicPartitions(List.of());
        JsonNode joined = succeed(CONSUMER_GROUP_HEARTBEAT, 1, heartbeat);
        while (joined.at("/assignment/topicPartitions").size() < Scene.BUSY.size()) {
            Thread.sleep(PAUSE_MS);
            joined = succeed(CONSUMER_GROUP_HEARTBEAT, 1, heartbeat.setMemberEpoch(joined.get("memberEpoch").asInt()));
        }
        heartbeat.setMemberEpoch(joined.get("memberEpoch").asInt());
        member.scheduleWithFixedDelay(() -> {
            try (Connection own = connectAdmin()) {
                own.ask(CONSUMER_GROUP_HEARTBEAT, (short) 1, heartbeat);
            } catch (Exception e) {
                System.err.println(name + ": the group's member has failed: " + e);
            }
        }, HEARTBEAT_MS, HEARTBEAT_MS, TimeUnit.MILLISECONDS);
    }

    private void beginTransaction(String id) throws Exception {
        succeed(FIND_COORDINATOR, 4,
            new FindCoordinatorRequestData().setKeyType((byte) 1).setCoordinatorKeys(List.of(id)));
        JsonNode producer = succeed(INIT_PRODUCER_ID, 4,
            new InitProducerIdRequestData().setTransactionalId(id).setTransactionTimeoutMs(10 * PATIENCE_MS));
        var topics = new AddPartitionsToTxnTopicCollection();
        Scene.BUSY.forEach(topic -> topics.add(new AddPartitionsToTxnTopic().setName(topic).setPartitions(List.of(0))));
        succeed(ADD_PARTITIONS_TO_TXN, 3, new AddPartitionsToTxnRequestData().setV3AndBelowTransactionalId(id)
            .setV3AndBelowProducerId(producer.get("producerId").asLong())
            .setV3AndBelowProducerEpoch((short) producer.get("producerEpoch").asInt()).setV3AndBelowTopics(topics));
    }

    private void createUsers(List<User> users) throws Exception {
        for (int at = 0; at < users.size(); at += BATCH) {
            var some = users.subList(at, Math.min(at + BATCH, users.size())).stream()
                .map(user -> Scram.of(user.mechanism()).credential(user.name())).toList();
            succeed(ALTER_USER_SCRAM_CREDENTIALS, 0, new AlterUserScramCredentialsRequestData().setUpsertions(some));
        }
    }

    private void createAcls(List<AclBinding> acls) throws Exception {
        for (int at = 0; at < acls.size(); at += BATCH) {
            var some = acls.subList(at, Math.min(at + BATCH, acls.size())).stream().map(CreateAclsRequest::aclCreation);
            succeed(CREATE_ACLS, 3, new CreateAclsRequestData().setCreations(some.toList()));
        }
        // Apache Kafka's broker learns of ACLs only after the controller has responded.
        var all = new DescribeAclsRequest.Builder(AclBindingFilter.ANY).build().data();
        repeat("ACLs", () -> {
            int found = succeed(DESCRIBE_ACLS, 3, all).findValues("permissionType").size();
            if (found < acls.size()) throw new IOException(found + " of " + acls.size() + " are there");
            return found;
        });
    }

    private void learnNames() throws Exception {
        for (JsonNode topic : succeed(METADATA, 12, new MetadataRequestData().setTopics(null)).get("topics")) {
            ids.put(topic.get("name").asText(), Uuid.fromString(topic.get("topicId").asText()));
        }
        var some = List.of(Scene.allTopics(), Scene.allGroups(), Scene.TRANSACTIONS,
            List.of(Scene.MISSING, Scene.INVALID, Scene.LENDER));
        some.stream().flatMap(List::stream).forEach(one -> names.put(one, one));
        ids.forEach((topic, id) -> names.put(id.toString(), topic));
        names.put(Scene.UNKNOWN_ID.toString(), Scene.MISSING);
        names.put("1", Scene.BROKER);
    }

    Connection connect(Cell cell) throws IOException {
        int listener = switch (cell.login()) {
            case RIGHT, NONE, WRONG -> port;
            case EXPIRED, RENEWED -> port + 1;
            case OPEN -> port + 2;
        };
        return new Connection(cell.user().host(), listener);
    }

    /** Sends a cell's request, and reads what the response says about permissions. */
    Answer answer(Cell cell, Connection connection) throws IOException {
        ApiMessage body = Body.of(cell.request(), cell.scene(), ids);
        AbstractResponse response = connection.ask(cell.request().api(), cell.version(), body);
        if (response == null) return Answer.closed();
        return Answer.of(RequestConvertToJson.response(response, cell.version()), names);
    }

    @Override
    public void close() throws IOException {
        member.shutdownNow();
        admin.close();
    }
}
