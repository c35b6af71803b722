import static org.apache.kafka.common.protocol.ApiKeys.*;

import java.util.*;
import org.apache.kafka.common.protocol.ApiKeys;

/** One request by one user, who authenticates in one way. */
record Cell(Request request, short version, User user, Login login) {
    /** How a client authenticates before it sends its request, and what is answered even if that isn't enough. */
    enum Login {
        RIGHT("has logged in"),
        NONE("hasn't logged in", API_VERSIONS, SASL_HANDSHAKE),
        WRONG("has logged in with a wrong password"),
        EXPIRED("has an expired session", SASL_HANDSHAKE),
        RENEWED("has logged in again after the session had expired"),
        OPEN("uses a listener without authentication");

        private final String words;
        private final Set<ApiKeys> answered;

        Login(String words, ApiKeys... answered) {
            this.words = words;
            this.answered = Set.of(answered);
        }

        boolean isValid() {
            return this == RIGHT || this == RENEWED || this == OPEN;
        }

        /** Whether it takes a while: until a session has expired, or because the broker delays refusals. */
        boolean isSlow() {
            return this == WRONG || this == EXPIRED || this == RENEWED;
        }
    }

    Scene scene() {
        return user.scene().of(request, version);
    }

    Answer expected() {
        boolean isAnswered = login.isValid() || login.answered.contains(request.api());
        return isAnswered ? request.rule().answer(user.rules(), scene()) : Answer.closed();
    }

    @Override
    public String toString() {
        return String.format("%s, version %d, from %s at %s, who %s and %s",
            request, version, user.name(), user.host(), login.words, user.rights());
    }
}
