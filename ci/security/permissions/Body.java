import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.databind.*;
import java.lang.reflect.*;
import java.util.*;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.message.ApiMessageType;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.record.internal.*;

/**
 * Makes requests from short texts, such as `{topics: [{name: 'each topic', partitions: [{timestamp: -1}]}]}`. Other
 * fields have the defaults of Apache Kafka's own classes. An element that names "each topic" is repeated for all topics
 * of the scene, and likewise for groups and transactional ids.
 */
final class Body {
    private static final int TIMEOUT_MS = 30_000;
    private static final long UNKNOWN_PRODUCER = 1L << 40;
    private static final SimpleRecord RECORD = new SimpleRecord("a value".getBytes());
    private static final ObjectMapper JSON = new ObjectMapper()
        .enable(JsonParser.Feature.ALLOW_UNQUOTED_FIELD_NAMES, JsonParser.Feature.ALLOW_SINGLE_QUOTES);

    private final Map<String, List<String>> lists;
    private final Map<String, Uuid> ids;

    private Body(Scene s, Map<String, Uuid> ids) {
        this.ids = ids;
        lists = Map.of("each topic", s.topics(), "each existing topic", s.existing(),
            "each internal topic", Scene.INTERNAL, "each group", Scene.GROUPS, "each transaction", Scene.TRANSACTIONS);
    }

    static ApiMessage of(Request request, Scene s, Map<String, Uuid> ids) {
        String text = request.body().replace("the group", s.group()).replace("the transaction", s.transaction())
            .replace("a topic", s.topics().get(0));
        if (s.byId()) text = text.replaceAll("(name|topic): 'each", "topicId: 'each");
        try {
            ApiMessage message = ApiMessageType.fromApiKey(request.api().id).newRequest();
            Optional<Method> timeout = setter(message, "timeoutMs");
            if (timeout.isPresent()) timeout.get().invoke(message, TIMEOUT_MS);
            return (ApiMessage) new Body(s, ids).fill(message, JSON.readTree(text));
        } catch (Exception e) {
            throw new IllegalStateException(request + ": " + text, e);
        }
    }

    private static Optional<Method> setter(Object data, String field) {
        String name = "set" + Character.toUpperCase(field.charAt(0)) + field.substring(1);
        return Arrays.stream(data.getClass().getMethods()).filter(method -> method.getName().equals(name)).findFirst();
    }

    private Object fill(Object data, JsonNode fields) throws Exception {
        for (var names = fields.fieldNames(); names.hasNext();) {
            String name = names.next();
            Method setter = setter(data, name).orElseThrow(() -> new NoSuchMethodException(name));
            setter.invoke(data, value(setter.getGenericParameterTypes()[0], fields.get(name)));
        }
        return data;
    }

    private Object value(Type type, JsonNode node) throws Exception {
        if (node.isNull()) return null;
        if (type == Uuid.class) return ids.getOrDefault(node.asText(), Scene.UNKNOWN_ID);
        if (type == BaseRecords.class) return records(node.asText());
        if (type == byte[].class) return node.asText().getBytes();
        if (type instanceof ParameterizedType list) return elements(list.getActualTypeArguments()[0], node);
        Class<?> simple = (Class<?>) type;
        if (Collection.class.isAssignableFrom(simple)) {
            Type element = ((ParameterizedType) simple.getGenericSuperclass()).getActualTypeArguments()[0];
            return simple.getConstructor(Iterator.class).newInstance(elements(element, node).iterator());
        }
        boolean isPlain = simple.isPrimitive() || simple.getName().startsWith("java.lang.");
        return isPlain ? JSON.treeToValue(node, simple) : fill(simple.getConstructor().newInstance(), node);
    }

    private List<Object> elements(Type type, JsonNode nodes) throws Exception {
        List<Object> elements = new ArrayList<>();
        for (JsonNode node : nodes) {
            List<JsonNode> own = new ArrayList<>(List.of(node));
            node.forEach(own::add);
            String each = own.stream().map(JsonNode::asText).filter(lists::containsKey).findFirst().orElse("");
            for (String name : lists.getOrDefault(each, List.of(""))) {
                elements.add(value(type, JSON.readTree(node.toString().replace(quoted(each), quoted(name)))));
            }
        }
        return elements;
    }

    private static String quoted(String text) {
        return '"' + text + '"';
    }

    private static MemoryRecords records(String kind) {
        return kind.equals("plain") ? MemoryRecords.withRecords(Compression.NONE, RECORD)
            : MemoryRecords.withTransactionalRecords(Compression.NONE, UNKNOWN_PRODUCER, (short) 0, 0, RECORD);
    }
}
