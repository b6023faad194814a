package io.tensorhold.server.rpc.peer;

import io.tensorhold.proto.v1.JoinRequest;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.admin.ClusterSurvey;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.Principal;
import io.tensorhold.server.rpc.peer.ClusterClient.Address;
import java.util.List;
import java.util.regex.Pattern;

/**
 * Checks what a server says of itself before it becomes a member. Whether it can be reached is not
 * checked: it joins first and listens then.
 */
public final class JoinCheck {
  /** Ids name folders, and appear in every log line about a server. */
  private static final Pattern ID = Pattern.compile("[A-Za-z0-9][A-Za-z0-9_-]{0,63}");

  /** Characters of the longest host name, and of a port and brackets. */
  private static final int ADDRESS_CHARS = 253 + 8;

  private final ClusterSurvey survey;

  public JoinCheck(ClusterSurvey survey) {
    this.survey = survey;
  }

  /**
   * Checks the id and the addresses of a request.
   *
   * @throws Refusal REQUEST_INVALID if no server can be named so
   */
  public static void requireValid(JoinRequest request) {
    Server joiner = request.getServer();
    id("server.id", joiner.getId());
    address("server.address", joiner.getAddress());
    address("server.raft_address", joiner.getRaftAddress());
    if (!request.getReplaces().isEmpty()) {
      id("replaces", request.getReplaces());
    }
  }

  /**
   * Checks a request against the latest members of the cluster, and returns whether it changes
   * them. One that changes nothing takes no grant.
   *
   * @throws Refusal REQUEST_INVALID if the member was removed; UNAUTHENTICATED or PERMISSION_DENIED
   *     if the caller may not make the change; UNAVAILABLE if the one whose place it is to take is
   *     still there
   */
  public boolean changes(JoinRequest request, List<Server> members, Principal caller) {
    Server joiner = request.getServer();
    if (request.getMember()
        && members.stream().noneMatch(member -> member.getId().equals(joiner.getId()))) {
      throw new Refusal(Reason.REQUEST_INVALID, removed(joiner.getId()))
          .with("removed", joiner.getId());
    }
    if (request.getReplaces().isEmpty() && members.contains(joiner)) {
      return false;
    }
    requireOperator(caller);
    for (Server member : members) {
      boolean former = member.getId().equals(request.getReplaces());
      if ((former || member.getId().equals(joiner.getId()))
          && !member.equals(joiner)
          // The joiner itself may answer at its former address, as after a change of advertise.
          && survey.responderOf(member).filter(one -> !one.equals(joiner)).isPresent()) {
        throw new Refusal(
                Reason.UNAVAILABLE,
                "server %s still answers at %s: %s"
                    .formatted(
                        member.getId(),
                        member.getAddress(),
                        former
                            ? "another can take its place once it has stopped"
                            : "it can't be at %s too".formatted(joiner.getAddress())))
            .with("value", joiner.getAddress());
      }
    }
    return true;
  }

  /** Refuses a caller that may not add servers, or change their addresses. */
  public static void requireOperator(Principal caller) {
    if (!caller.operates()) {
      throw new Refusal(
          caller.name().isEmpty() ? Reason.UNAUTHENTICATED : Reason.PERMISSION_DENIED,
          "this cluster has access control: a server joins it with the token of an operator"
              + " (TENSORHOLD_TOKEN or TENSORHOLD_TOKEN_FILE in its environment)");
    }
  }

  /**
   * What a server is told that was removed. Others have gone on without its votes, so it must not
   * come back under its id.
   */
  public static String removed(String id) {
    return "server %s was removed from this cluster; to use its host again, empty its data directory and start it with --join HOST:PORT"
        .formatted(id);
  }

  private static void id(String field, String value) {
    if (!ID.matcher(value).matches()) {
      throw invalid(field, value, "1 to 64 letters, digits, _ and -");
    }
  }

  private static void address(String field, String value) {
    try {
      if (value.length() <= ADDRESS_CHARS && Address.of(value).port() > 0) {
        return;
      }
    } catch (IllegalArgumentException e) {
      throw invalid(field, value, "HOST:PORT, such as db1:7070");
    }
    throw invalid(field, value, "HOST:PORT, such as db1:7070");
  }

  private static Refusal invalid(String field, String value, String allowed) {
    String shown = value.length() <= 80 ? value : value.substring(0, 80) + "…";
    return new Refusal(
            Reason.REQUEST_INVALID, "%s: value=\"%s\" allowed=%s".formatted(field, shown, allowed))
        .with("value", shown);
  }
}
