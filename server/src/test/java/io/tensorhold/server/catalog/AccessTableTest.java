package io.tensorhold.server.catalog;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import io.tensorhold.proto.v1.AccessToken;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Grant;
import io.tensorhold.proto.v1.Identity;
import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.server.base.SessionNumber;
import io.tensorhold.server.catalog.log.CatalogCommand;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Identities, grants and tokens as a part of the catalog. */
class AccessTableTest {
  private final CatalogState state = new CatalogState();
  private long index;

  private static ByteString hash(int number) {
    return ByteString.copyFrom(new byte[31])
        .concat(ByteString.copyFrom(new byte[] {(byte) number}));
  }

  private static AccessToken token(int number, long expires) {
    return AccessToken.newBuilder().setSha256(hash(number)).setExpiresUnixMs(expires).build();
  }

  private static Grant grant(Permission permission, String models) {
    return Grant.newBuilder().setPermission(permission).setModels(models).build();
  }

  private static Identity.Builder identity(String name) {
    return Identity.newBuilder().setName(name);
  }

  /** Applies a change; returns why it was refused, or "". */
  private String change(long unixMillis, ChangeAccessRequest.Builder request) {
    CatalogCommand command =
        CatalogCommand.newBuilder().setChangeAccess(request.setUnixMs(unixMillis)).build();
    return state.apply(1, ++index, command).getRefused().getMessage();
  }

  private void init() {
    ChangeAccessRequest.Builder request = ChangeAccessRequest.newBuilder();
    request.getInitBuilder().setToken(token(1, 0));
    assertThat(change(0, request)).isEmpty();
  }

  private static ChangeAccessRequest.Builder add(Identity.Builder more) {
    return ChangeAccessRequest.newBuilder().setAdd(more);
  }

  private Principal holder(int number, long unixMillis) {
    return Objects.requireNonNullElse(
        state.access().holder(hash(number), unixMillis), Principal.NOBODY);
  }

  @Test
  void tokensEndByTheClockThatTheLogHas() {
    init();
    assertThat(change(0, add(identity("a").addTokens(token(2, 100))))).isEmpty();
    assertThat(holder(2, 99).name()).isEqualTo("a");
    assertThat(holder(2, 100)).isEqualTo(Principal.NOBODY);
    assertThat(state.access().rules().getIdentities(0).getTokensCount()).isOne();
    assertThat(change(100, add(identity("b")))).isEmpty();
    assertThat(state.access().rules().getIdentities(0).getTokensCount()).isZero();
    CatalogState restored = new CatalogState();
    restored.restore(state.snapshot());
    assertThat(restored.access().rules()).isEqualTo(state.access().rules());
    assertThat(restored.snapshot()).isEqualTo(state.snapshot());
  }

  @Test
  void grantsCoverNamesAndPrefixes() {
    init();
    Identity.Builder granted =
        identity("a")
            .addTokens(token(2, 0))
            .addGrants(grant(Permission.PUSH, "team/*"))
            .addGrants(grant(Permission.READ, "one"));
    assertThat(change(0, add(granted))).isEmpty();
    Principal a = holder(2, 0);
    assertThat(a.may(Permission.READ, "team/x") && a.may(Permission.PUSH, "team/")).isTrue();
    assertThat(a.may(Permission.MANAGE, "team/x") || a.may(Permission.READ, "team")).isFalse();
    assertThat(a.may(Permission.READ, "one") && !a.may(Permission.READ, "one2")).isTrue();
    assertThat(a.may(Permission.PUSH, "one") || a.operates() || a.seesAll()).isFalse();
    assertThat(holder(1, 0).seesAll() && holder(1, 0).operates()).isTrue();
    Identity.Builder less = identity("a").addGrants(grant(Permission.PUSH, "team/*"));
    assertThat(change(0, ChangeAccessRequest.newBuilder().setWithdraw(less))).isEmpty();
    assertThat(holder(2, 0).grants())
        .containsExactly(grant(Permission.READ, "one"), grant(Permission.READ, "team/*"));
    assertThat(change(0, ChangeAccessRequest.newBuilder().setWithdraw(less)))
        .contains("no grant to push team/*", "read one, read team/*");
  }

  @Test
  void whatMakesNoSenseIsRefusedAndChangesNothing() {
    assertThat(change(0, add(identity("a")))).contains("tensorhold access init");
    assertThat(state.snapshot().hasAccess()).as("as catalogs were before").isFalse();
    init();
    AccessTable before = state.access();
    assertThat(change(0, add(identity("two words")))).contains("without spaces");
    assertThat(change(0, add(identity("user:a").addTokens(token(3, 0))))).contains("has no tokens");
    assertThat(change(0, add(identity("a").addTokens(token(1, 0))))).contains("another identity's");
    assertThat(change(0, add(identity("a").addGrants(grant(Permission.OPERATE, "m")))))
        .contains("for the whole cluster");
    assertThat(change(0, add(identity("a").addGrants(grant(Permission.READ, "")))))
        .contains("names a model");
    assertThat(change(0, add(identity("a").addGrants(Grant.newBuilder().setPermissionValue(9)))))
        .contains("value=9 allowed=1 (read) to 5 (backup)");
    assertThat(change(0, ChangeAccessRequest.newBuilder())).contains("says nothing");
    ChangeAccessRequest.Builder revoke = ChangeAccessRequest.newBuilder();
    revoke.getRevokeBuilder().setIdentity("operator");
    assertThat(change(0, revoke)).contains("nobody could change access");
    assertThat(state.access()).isSameAs(before);
    CatalogCommand command =
        CatalogCommand.newBuilder().setChangeAccess(add(identity("a"))).build();
    assertThatThrownBy(() -> state.check(command)).hasMessageContaining("upgrade them first");
  }

  private String create(String owner, String name, long elements) {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(elements);
    CatalogCommand.Builder command = CatalogCommand.newBuilder().setOwner(owner);
    command.getCreateBuilder().setSpec(spec);
    return state.apply(1, ++index, command.build()).getRefused().getMessage();
  }

  private static IdentityLimits.Builder limits() {
    return IdentityLimits.newBuilder();
  }

  @Test
  void modelsCountForTheIdentityThatCreatedThem() {
    init();
    assertThat(change(0, add(identity("a").setLimits(limits().setModels(2).setStoredBytes(100)))))
        .isEmpty();
    assertThat(create("a", "one", 10)).isEmpty();
    assertThat(create("a", "large", 16)).contains("stored-bytes of a", "value=104 limit=100");
    assertThat(create("a", "two", 15)).isEmpty();
    assertThat(create("a", "three", 1)).contains("models of a", "value=3 limit=2");
    assertThat(create("b", "three", 1000)).isEmpty();
    CatalogCommand.Builder delete = CatalogCommand.newBuilder();
    delete.getDeleteBuilder().setName("two");
    assertThat(state.apply(1, ++index, delete.build()).hasRefused()).isFalse();
    assertThat(create("a", "four", 1)).isEmpty();

    assertThat(change(0, add(identity("a").setLimits(limits().setModels(0))))).isEmpty();
    assertThat(state.access().limits("a")).isEqualTo(limits().setStoredBytes(100).build());
    assertThat(create("a", "five", 1)).isEmpty();
    assertThat(change(0, add(identity("a").setLimits(limits().setModels(-1)))))
        .contains("models of a: value=18446744073709551615");

    CatalogState restored = new CatalogState();
    restored.restore(state.snapshot());
    assertThat(restored.ownedModels())
        .isEqualTo(state.ownedModels())
        .containsEntry("a", new OwnedModels.Total(3, 48));
    assertThat(change(0, ChangeAccessRequest.newBuilder().setEnforced(false))).isEmpty();
    assertThat(create("a", "six", 1000)).isEmpty();
  }

  /** An earlier release would take an unknown permission for all of them. */
  @Test
  void grantsToBackUpWaitForTheUpgradeOfAllServers() {
    init();
    CatalogCommand backup =
        CatalogCommand.newBuilder()
            .setChangeAccess(add(identity("b").addGrants(grant(Permission.BACKUP, "*"))))
            .build();
    assertThatThrownBy(() -> state.check(backup))
        .hasMessageContainingAll("a grant to back up", "upgrade them first");
  }

  @Test
  void aGrantToBackUpStandsBesideOthers() {
    init();
    assertThat(
            change(
                0,
                add(identity("b").addTokens(token(2, 0)).addGrants(grant(Permission.PUSH, "m")))))
        .isEmpty();
    assertThat(change(0, add(identity("b").addGrants(grant(Permission.BACKUP, "m"))))).isEmpty();
    assertThat(holder(2, 0).may(Permission.BACKUP, "m")).isTrue();
    assertThat(holder(2, 0).may(Permission.PUSH, "m")).isTrue();
    assertThat(holder(2, 0).may(Permission.MANAGE, "m")).isFalse();
    ChangeAccessRequest.Builder less = ChangeAccessRequest.newBuilder();
    less.setWithdraw(identity("b").addGrants(grant(Permission.BACKUP, "m")));
    assertThat(change(0, less)).isEmpty();
    assertThat(holder(2, 0).may(Permission.BACKUP, "m")).isFalse();
    assertThat(holder(2, 0).may(Permission.PUSH, "m")).isTrue();
    // Who may back up reads: without read, nothing is left.
    assertThat(change(0, add(identity("b").addGrants(grant(Permission.BACKUP, "m"))))).isEmpty();
    less.setWithdraw(identity("b").addGrants(grant(Permission.READ, "m")));
    assertThat(change(0, less)).isEmpty();
    assertThat(holder(2, 0).grants()).isEmpty();
    assertThat(change(0, add(identity("b").addGrants(grant(Permission.BACKUP, "m"))))).isEmpty();
    assertThat(change(0, less)).isEmpty();
    assertThat(holder(2, 0).grants()).isEmpty();
    assertThat(change(0, less)).contains("no grant to read m");
    Grant unknown = Grant.newBuilder().setPermissionValue(77).setModels("*").build();
    assertThat(new Principal("x", List.of(unknown)).may(Permission.READ, "m")).isFalse();
  }

  private long check(ChangeAccessRequest.Builder request) {
    CatalogCommand.Builder upgrade = CatalogCommand.newBuilder();
    upgrade.getUpgradeBuilder().setSecret(hash(9));
    var _ = state.apply(1, ++index, upgrade.build());
    return state.check(CatalogCommand.newBuilder().setChangeAccess(request).build());
  }

  @Test
  void nameThatNoCallerCanHaveIsNoOperator() {
    init();
    ChangeAccessRequest.Builder typo = add(identity("crt:x").addGrants(Principal.OPERATES));
    assertThatThrownBy(() -> check(typo)).hasMessageContaining("cert:NAME");
    assertThat(change(0, typo)).isEmpty(); // as in the log of an earlier release
    ChangeAccessRequest.Builder revoke = ChangeAccessRequest.newBuilder();
    revoke.getRevokeBuilder().setIdentity("operator");
    assertThatThrownBy(() -> check(revoke)).hasMessageContaining("nobody could change access");
    assertThat(change(0, add(identity("cert:x").addGrants(Principal.OPERATES)))).isEmpty();
    assertThat(check(revoke)).isZero();
  }

  @Test
  void newTokenNeedsNoFreeCatalogMemory() {
    init();
    assertThat(check(add(identity("a").addTokens(token(2, 0))))).isZero();
  }

  /** Who shares a group with another team's worker can have shards forget that worker. */
  @ParameterizedTest
  @ValueSource(ints = {31, 32, 100, 255})
  void identitiesThatPushShareNoGroupOfSessions(int teams) {
    init();
    List<String> names = new ArrayList<>(List.of("operator"));
    for (int i = 0; i < teams; i++) {
      names.add("team-" + i);
      assertThat(change(0, add(identity("team-" + i).addGrants(grant(Permission.PUSH, "*")))))
          .isEmpty();
      assertThat(change(0, add(identity("reader-" + i).addGrants(grant(Permission.READ, "*")))))
          .isEmpty();
    }
    Map<Integer, String> owners = new HashMap<>();
    for (String name : names) {
      for (int connection = -10; connection < 300; connection++) {
        int group = state.access().sessionGroup(name, connection);
        assertThat(group).isBetween(0, SessionNumber.CLIENTS - 1);
        assertThat(owners.computeIfAbsent(group, _ -> name)).isEqualTo(name);
      }
    }
  }
}
