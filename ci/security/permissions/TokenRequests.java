import static org.apache.kafka.common.acl.AclOperation.*;
import static org.apache.kafka.common.protocol.ApiKeys.*;
import static org.apache.kafka.common.resource.ResourceType.USER;

import java.util.List;

/** Requests about delegation tokens. Only clients that have authenticated may send them. */
final class TokenRequests {
    private static final int NOT_ALLOWED = 64;
    private static final String LENDER = "User:" + Scene.LENDER;
    /** The renewer is invalid, so that no token is created. */
    private static final String RENEWERS = "renewers: [{principalType: 'Group', principalName: 'all'}]";

    static final List<Request> ALL = List.of(
        new Request(CREATE_DELEGATION_TOKEN, "", "{" + RENEWERS + "}", TokenRequests::own),
        new Request(CREATE_DELEGATION_TOKEN, "for somebody else",
            "{ownerPrincipalType: 'User', ownerPrincipalName: 'lender', " + RENEWERS + "}",
            (who, s) -> Answer.each(List.of(Scene.LENDER),
                who.isAnonymous() ? NOT_ALLOWED : who.code(CREATE_TOKENS, USER, LENDER))).from(3),
        new Request(RENEW_DELEGATION_TOKEN, "", "{hmac: 'unknown'}", TokenRequests::own),
        new Request(EXPIRE_DELEGATION_TOKEN, "", "{hmac: 'unknown'}", TokenRequests::own),
        new Request(DESCRIBE_DELEGATION_TOKEN, "", "{owners: null}", TokenRequests::described));

    private static Answer described(Rules who, Scene s) {
        boolean isVisible = !who.isAnonymous() && who.may(DESCRIBE_TOKENS, USER, LENDER);
        return isVisible ? Answer.each(List.of(Scene.LENDER), 0) : own(who, s);
    }

    private static Answer own(Rules who, Scene s) {
        return Answer.all(who.isAnonymous() ? NOT_ALLOWED : 0);
    }
}
