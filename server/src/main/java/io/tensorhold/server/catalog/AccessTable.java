package io.tensorhold.server.catalog;

import static io.tensorhold.wire.VisibleText.quote;

import com.google.protobuf.ByteString;
import io.tensorhold.proto.v1.AccessRules;
import io.tensorhold.proto.v1.AccessToken;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.Grant;
import io.tensorhold.proto.v1.Identity;
import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/**
 * Who may do what: identities with their grants and the hashes of their tokens. A part of the
 * catalog's replicated state. Immutable, so that requests read it without a lock, and compare it by
 * reference to see whether a decision still holds.
 */
public final class AccessTable {
  /** Bytes of a hash. */
  public static final int HASH_BYTES = 32;

  /** Least bytes of a hash that name a token. */
  public static final int ID_BYTES = 4;

  /** The identity that is there from the beginning. */
  static final String OPERATOR = "operator";

  private static final Pattern NAME = Pattern.compile("((cert|user):)?[^\\p{C}\\s:][^\\p{C}\\s]*");

  /** A common name of several words, which release 0.2 refuses. */
  private static final Pattern SPACED_NAME =
      Pattern.compile("cert:[^\\p{C}\\s]++(?: ++[^\\p{C}\\s]++)++");

  private static final int NAME_CHARS = 256;

  /** Is in no model's name. */
  private static final char BACKUP_KEY = '\0';

  private record Holder(Principal principal, long expires) {}

  private final AccessRules rules;
  private final SessionGroups sessionGroups;
  private final Map<String, Principal> byName = new HashMap<>();
  private final Map<ByteString, Holder> byToken = new HashMap<>();

  /** Of identities that have some. */
  private final Map<String, IdentityLimits> limits = new HashMap<>();

  /** The table of a snapshot. */
  AccessTable(AccessRules rules) {
    this.rules = rules;
    for (Identity identity : rules.getIdentitiesList()) {
      Principal principal = new Principal(identity.getName(), identity.getGrantsList());
      byName.put(identity.getName(), principal);
      if (identity.hasLimits()) {
        limits.put(identity.getName(), identity.getLimits());
      }
      for (AccessToken token : identity.getTokensList()) {
        byToken.put(token.getSha256(), new Holder(principal, token.getExpiresUnixMs()));
      }
    }
    this.sessionGroups =
        new SessionGroups(
            rules.getIdentitiesList().stream()
                .filter(AccessTable::pushes)
                .map(Identity::getName)
                .toList());
  }

  private static boolean pushes(Identity identity) {
    return identity.getGrantsList().stream()
        .map(Grant::getPermission)
        .anyMatch(granted -> granted == Permission.PUSH || granted == Permission.MANAGE);
  }

  /** The {@link SessionGroups group} of a session that a caller opens over a connection. */
  public int sessionGroup(String name, int connection) {
    return enforced() ? sessionGroups.of(name, connection) : connection;
  }

  /** Whether there is access control, enforced or not. */
  public boolean initialized() {
    return rules.getInitialized();
  }

  /** Whether what is not granted is refused. */
  public boolean enforced() {
    return rules.getEnforced();
  }

  /** All of it, with the whole hashes of tokens. */
  public AccessRules rules() {
    return rules;
  }

  /** The identity with a name; null if there is none. */
  public @Nullable Principal named(String name) {
    return byName.get(name);
  }

  /** What an identity may take; none while access control is off. */
  public IdentityLimits limits(String name) {
    return enforced()
        ? limits.getOrDefault(name, IdentityLimits.getDefaultInstance())
        : IdentityLimits.getDefaultInstance();
  }

  /** Names of the identities with limits. */
  public Set<String> limited() {
    return enforced() ? limits.keySet() : Set.of();
  }

  /** Whose token has a hash; null if nobody's has, or it has expired. */
  public @Nullable Principal holder(ByteString sha256, long unixMillis) {
    Holder holder = byToken.get(sha256);
    return holder == null || expired(holder.expires, unixMillis) ? null : holder.principal;
  }

  /** When the last token of each identity ends, in Unix milliseconds; without those that don't. */
  public Map<String, Long> tokenEnds() {
    Map<String, Long> ends = new TreeMap<>();
    for (Identity identity : rules.getIdentitiesList()) {
      if (identity.getTokensList().stream().allMatch(token -> token.getExpiresUnixMs() != 0)) {
        identity
            .getTokensList()
            .forEach(token -> ends.merge(identity.getName(), token.getExpiresUnixMs(), Math::max));
      }
    }
    return ends;
  }

  private static boolean expired(long expires, long unixMillis) {
    return expires != 0 && Long.compareUnsigned(expires, unixMillis) <= 0;
  }

  /** Estimated bytes of the heap. */
  long heldBytes() {
    return 4L * rules.getSerializedSize();
  }

  /** The format level of the cluster that a change needs. */
  static int level(ChangeAccessRequest request) {
    return SPACED_NAME.matcher(request.getAdd().getName()).matches()
            || request.getAdd().getGrantsList().stream()
                .anyMatch(grant -> grant.getPermission() == Permission.BACKUP)
        ? FormatLevel.RELEASE_0_3
        : FormatLevel.RELEASE_0_2;
  }

  /**
   * The table after a change.
   *
   * @throws Refusal if the change is invalid
   */
  AccessTable with(ChangeAccessRequest request) {
    if (request.hasInit()) {
      return init(request.getInit());
    }
    if (!initialized()) {
      throw invalid("there is no access control yet: begin with `tensorhold access init`");
    }
    TreeMap<String, Identity> changed = new TreeMap<>();
    for (Identity identity : rules.getIdentitiesList()) {
      changed.put(identity.getName(), unexpired(identity, request.getUnixMs()));
    }
    boolean enforced = rules.getEnforced();
    switch (request.getChangeCase()) {
      case ADD -> add(changed, request.getAdd());
      case WITHDRAW -> withdraw(changed, request.getWithdraw());
      case REVOKE -> revoke(changed, request.getRevoke());
      case ENFORCED -> enforced = request.getEnforced();
      case INIT, CHANGE_NOT_SET -> throw invalid("a change of access says nothing");
    }
    requireOperator(changed.values());
    return of(enforced, changed);
  }

  private AccessTable init(ChangeAccessRequest.Init init) {
    check(init.getToken());
    if (initialized()) {
      if (byToken.containsKey(init.getToken().getSha256())) {
        return this; // repeated
      }
      throw invalid(
          "there is access control already: an operator can turn it on and off"
              + " (tensorhold access on, off)");
    }
    Identity operator =
        Identity.newBuilder()
            .setName(OPERATOR)
            .addAllGrants(Principal.unlimited(OPERATOR).grants())
            .addTokens(init.getToken())
            .build();
    return of(!init.getOpen(), new TreeMap<>(Map.of(OPERATOR, operator)));
  }

  private static AccessTable of(boolean enforced, Map<String, Identity> identities) {
    AccessRules rules =
        AccessRules.newBuilder()
            .setInitialized(true)
            .setEnforced(enforced)
            .addAllIdentities(identities.values())
            .build();
    int bytes = rules.getSerializedSize();
    if (bytes > Limits.ACCESS_BYTES) {
      throw Refusal.limit(
          "access-bytes",
          bytes,
          Limits.ACCESS_BYTES,
          "bytes of all identities, grants and tokens: value=%d limit=%d; revoke some, or grant"
              + " prefixes");
    }
    return new AccessTable(rules);
  }

  private static Identity unexpired(Identity identity, long unixMillis) {
    List<AccessToken> left =
        identity.getTokensList().stream()
            .filter(token -> !expired(token.getExpiresUnixMs(), unixMillis))
            .toList();
    return left.size() == identity.getTokensCount()
        ? identity
        : identity.toBuilder().clearTokens().addAllTokens(left).build();
  }

  private void add(Map<String, Identity> identities, Identity more) {
    String name = more.getName();
    if (name.length() > NAME_CHARS
        || !(NAME.matcher(name).matches() || SPACED_NAME.matcher(name).matches())) {
      throw new Refusal(
              Reason.NAME_INVALID,
              ("an identity's name: value=%s allowed=1 to %d visible characters without spaces,"
                      + " cert:NAME or user:NAME")
                  .formatted(quote(name), NAME_CHARS))
          .with("value", name);
    }
    if (more.getTokensCount() > 0 && name.contains(":")) {
      throw invalid(
          "%s is known by its %s, and has no tokens"
              .formatted(name, name.startsWith("user:") ? "socket" : "certificate"));
    }
    Identity.Builder identity =
        identities.getOrDefault(name, Identity.newBuilder().setName(name).build()).toBuilder();
    for (AccessToken token : more.getTokensList()) {
      check(token);
      Holder holder = byToken.get(token.getSha256());
      if (holder == null) {
        identity.addTokens(token);
      } else if (!holder.principal.name().equals(name)) {
        throw invalid("the token is another identity's: make a new one");
      }
    }
    Map<String, Grant> grants = byModels(identity);
    for (Grant grant : more.getGrantsList()) {
      check(grant);
      grants.merge(key(grant), grant, AccessTable::higher);
    }
    if (more.hasLimits()) {
      setLimits(identity, more.getLimits());
    }
    identities.put(name, identity.clearGrants().addAllGrants(grants.values()).build());
  }

  /** Sets the limits that are named, or removes those that are 0. */
  private static void setLimits(Identity.Builder identity, IdentityLimits named) {
    IdentityLimits.Builder all = identity.getLimits().toBuilder().mergeFrom(named);
    all.getAllFields()
        .forEach(
            (limit, value) -> {
              if ((Long) value < 0) {
                throw invalid(
                    "%s of %s: value=%s allowed=0 to %d"
                        .formatted(
                            limit.getName().replace('_', '-'),
                            identity.getName(),
                            Long.toUnsignedString((Long) value),
                            Long.MAX_VALUE));
              }
              if ((Long) value == 0) {
                all.clearField(limit);
              }
            });
    if (all.getAllFields().isEmpty()) {
      identity.clearLimits();
    } else {
      identity.setLimits(all);
    }
  }

  /** Grants by {@link #key}. */
  private static Map<String, Grant> byModels(Identity.Builder identity) {
    TreeMap<String, Grant> grants = new TreeMap<>();
    identity.getGrantsList().forEach(grant -> grants.put(key(grant), grant));
    return grants;
  }

  /**
   * The names of its models; a grant to operate has none. One to back up stands beside another for
   * the same models, since neither includes the other.
   */
  private static String key(Grant grant) {
    return grant.getPermission() == Permission.BACKUP
        ? grant.getModels() + BACKUP_KEY
        : grant.getModels();
  }

  private static Grant higher(Grant one, Grant other) {
    return one.getPermissionValue() > other.getPermissionValue() ? one : other;
  }

  private static void check(AccessToken token) {
    if (token.getSha256().size() != HASH_BYTES) {
      throw invalid(
          "bytes of a token's sha256: value=%d allowed=%d"
              .formatted(token.getSha256().size(), HASH_BYTES));
    }
  }

  private static void check(Grant grant) {
    boolean known =
        grant.getPermission() != Permission.UNRECOGNIZED
            && grant.getPermission() != Permission.PERMISSION_UNSPECIFIED;
    if (!known) {
      throw invalid(
          "permission: value=%d allowed=1 (read) to 5 (backup)"
              .formatted(grant.getPermissionValue()));
    }
    String models = grant.getModels();
    if (models.isEmpty() != (grant.getPermission() == Permission.OPERATE)) {
      throw invalid(
          models.isEmpty()
              ? "a grant to %s names a model, or a prefix with * behind it".formatted(text(grant))
              : "a grant to operate is for the whole cluster: value=%s allowed=no model"
                  .formatted(quote(models)));
    }
    if (models.length() > Limits.NAME_BYTES) {
      throw invalid(
          "characters of a grant's model: value=%d allowed=%d"
              .formatted(models.length(), Limits.NAME_BYTES));
    }
  }

  private static String text(Grant grant) {
    return grant.getPermission().name().toLowerCase(Locale.ROOT);
  }

  /** What is left of a grant is the permission below the one that is withdrawn. */
  private static void withdraw(Map<String, Identity> identities, Identity less) {
    Identity.Builder identity = require(identities, less.getName()).toBuilder();
    Map<String, Grant> grants = byModels(identity);
    for (Grant grant : less.getGrantsList()) {
      check(grant);
      Grant backup = grants.get(grant.getModels() + BACKUP_KEY);
      Grant held = grants.get(key(grant));
      if (held == null && grant.getPermission() == Permission.READ) {
        held = backup;
      }
      if (held == null || held.getPermissionValue() < grant.getPermissionValue()) {
        List<String> all = new ArrayList<>();
        grants.values().forEach(one -> all.add((text(one) + " " + one.getModels()).strip()));
        throw invalid(
            "%s has no grant to %s %s; it has: %s"
                .formatted(less.getName(), text(grant), grant.getModels(), String.join(", ", all)));
      }
      boolean whole = grant.getPermission() == Permission.READ || grant.getModels().isEmpty();
      if (whole) {
        grants.remove(grant.getModels());
        grants.remove(grant.getModels() + BACKUP_KEY); // it includes reading
      } else if (grant.getPermission() == Permission.BACKUP) {
        grants.remove(key(grant));
        Grant read = grant.toBuilder().setPermission(Permission.READ).build();
        grants.merge(key(read), read, AccessTable::higher);
      } else {
        grants.put(
            grant.getModels(),
            grant.toBuilder().setPermissionValue(grant.getPermissionValue() - 1).build());
      }
    }
    identities.put(less.getName(), identity.clearGrants().addAllGrants(grants.values()).build());
  }

  private static void revoke(Map<String, Identity> identities, ChangeAccessRequest.Revoke revoke) {
    Identity identity = require(identities, revoke.getIdentity());
    if (revoke.getToken().isEmpty()) {
      identities.remove(identity.getName());
      return;
    }
    List<AccessToken> named =
        identity.getTokensList().stream()
            .filter(token -> token.getSha256().startsWith(revoke.getToken()))
            .toList();
    if (revoke.getToken().size() < ID_BYTES || named.size() != 1) {
      throw invalid(
          "%s has %d tokens with that id, of %d; `tensorhold access list` shows them"
              .formatted(identity.getName(), named.size(), identity.getTokensCount()));
    }
    List<AccessToken> left = new ArrayList<>(identity.getTokensList());
    left.removeAll(named);
    identities.put(
        identity.getName(), identity.toBuilder().clearTokens().addAllTokens(left).build());
  }

  private static Identity require(Map<String, Identity> identities, String name) {
    Identity identity = identities.get(name);
    if (identity == null) {
      throw invalid(
          "no identity has the name %s; there are %s"
              .formatted(quote(name), String.join(", ", identities.keySet())));
    }
    return identity;
  }

  /**
   * Refuses the change that led to this table if it adds a name that no caller can have, or leaves
   * only such operators. Not for logged commands: earlier releases have applied those.
   */
  void requireUsableNames(ChangeAccessRequest request) {
    String name = request.getAdd().getName();
    if (!isUsable(name)) {
      throw new Refusal(
              Reason.NAME_INVALID,
              "an identity's name with a colon: value=%s allowed=cert:NAME or user:NAME"
                  .formatted(quote(name)))
          .with("value", name);
    }
    requireOperator(
        rules.getIdentitiesList().stream().filter(one -> isUsable(one.getName())).toList());
  }

  private static boolean isUsable(String name) {
    return !name.contains(":") || name.matches("(?s)(cert|user):.+");
  }

  /** Somebody must be able to change access after this. */
  private static void requireOperator(Collection<Identity> identities) {
    boolean any =
        identities.stream()
            .anyMatch(
                one ->
                    one.getGrantsList().contains(Principal.OPERATES)
                        && (one.getTokensCount() > 0 || one.getName().contains(":")));
    if (!any) {
      throw invalid(
          "nobody could change access after this: first grant `operate` to an identity that has a"
              + " token");
    }
  }

  private static Refusal invalid(String message) {
    return new Refusal(Reason.REQUEST_INVALID, message);
  }
}
