package io.tensorhold.server.rpc.access;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import io.grpc.MethodDescriptor;
import io.tensorhold.proto.v1.AccessGrpc;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.GetServerStatusRequest;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.ServerStatus;
import io.tensorhold.server.admin.StoredRows;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.lookup.CatalogCache;
import io.tensorhold.server.raft.LocalCatalog;
import io.tensorhold.wire.BearerToken;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** When a server that starts relies on its own table of grants. */
class AccessAtStartTest {
  @TempDir private Path data;

  private AccessControl start(LocalCatalog catalog) {
    return new AccessControl(
        catalog,
        new CatalogCache(catalog),
        data.resolve("ACCESS"),
        () -> false,
        new AuditLog("access-at-start"),
        new StoredRows(catalog.server(Server.getDefaultInstance())));
  }

  private static void change(LocalCatalog catalog, ChangeAccessRequest.Builder change) {
    CatalogCommand command = CatalogCommand.newBuilder().setChangeAccess(change).build();
    assertThat(catalog.append(command).join().hasRefused()).isFalse();
  }

  /** After {@code access init --open}. */
  private static LocalCatalog initialized() {
    LocalCatalog catalog = new LocalCatalog();
    ChangeAccessRequest.Builder init = ChangeAccessRequest.newBuilder();
    init.getInitBuilder()
        .setOpen(true)
        .getTokenBuilder()
        .setSha256(ByteString.copyFrom(BearerToken.sha256("operator")));
    change(catalog, init);
    return catalog;
  }

  private boolean servesWithoutLeader(LocalCatalog catalog) {
    catalog.fence = CompletableFuture.failedFuture(new IllegalStateException("no leader"));
    catalog.age = Duration.ofMinutes(1);
    try (AccessControl access = start(catalog)) {
      return access.isCurrent();
    }
  }

  @Test
  void aServerOfAnOpenClusterAsksWhetherItStillIs() {
    LocalCatalog catalog = new LocalCatalog();
    catalog.fence = new CompletableFuture<>();
    try (AccessControl access = start(catalog)) {
      assertThat(access.isCurrent()).isFalse();
      catalog.fence.complete(null);
      assertThat(access.isCurrent()).isTrue();
    }
  }

  /** By the answer, the HTTP endpoint decides who reads its metrics. */
  @Test
  void nobodyIsToldThatAClosedClusterIsOpen() {
    start(initialized()).close();
    LocalCatalog behind = new LocalCatalog();
    behind.fence = new CompletableFuture<>();
    try (AccessControl access = start(behind)) {
      var method = AccessGrpc.getWhoAmIMethod();
      Caller anybody = new Caller(false, null, List.of(), "test");
      var rule = new MethodRules().of(method);
      var call = new CallAccess<>(access, "Access/WhoAmI", method.getType(), rule, anybody);
      assertThatThrownBy(call::begin).hasMessageContaining("learning who may do what");
      behind.fence.complete(null);
      call.begin();
    }
  }

  @Test
  void anOpenClusterIsServedWithoutALeader() {
    assertThat(servesWithoutLeader(new LocalCatalog())).isTrue();
  }

  /** It may have been down during {@code access on}. */
  @Test
  void onlyALeaderConfirmsThatAClusterWithIdentitiesIsOpen() {
    assertThat(servesWithoutLeader(initialized())).isFalse();
  }

  private static <Q, A> CallAccess<Q, A> begin(
      AccessControl access, MethodDescriptor<Q, A> method) {
    Caller anybody = new Caller(false, null, List.of(), "test");
    String name = method.getFullMethodName().replace("tensorhold.v1.", "");
    var call =
        new CallAccess<>(access, name, method.getType(), new MethodRules().of(method), anybody);
    call.begin();
    return call;
  }

  @Test
  void aServerThatWaitsForALeaderOnlyGivesItsStatus() {
    LocalCatalog open = initialized();
    open.fence = new CompletableFuture<>();
    open.age = Duration.ofMinutes(1);
    try (AccessControl access = start(open)) {
      var status = begin(access, ClusterGrpc.getGetServerStatusMethod());
      var _ = status.check(GetServerStatusRequest.getDefaultInstance());
      var checksums = GetServerStatusRequest.newBuilder().setChecksums(true).build();
      assertThatThrownBy(() -> status.check(checksums)).hasMessageContaining("learning");
      assertThatThrownBy(() -> begin(access, AccessGrpc.getWhoAmIMethod()))
          .hasMessageContaining("learning");
    }
  }

  /** The second of two servers has no catalog, and so can check no token. */
  @Test
  void aClosedServerWithoutACatalogGivesItsHealth() {
    start(initialized()).close();
    LocalCatalog none = new LocalCatalog();
    none.fence = new CompletableFuture<>();
    none.members = List.of();
    try (AccessControl access = start(none)) {
      var status = begin(access, ClusterGrpc.getGetServerStatusMethod());
      ServerStatus shown =
          status.shown(ServerStatus.newBuilder().addNotReady("why").setDiskFreeBytes(1).build());
      assertThat(shown.getNotReadyList()).containsExactly("why");
      assertThat(shown.getDiskFreeBytes()).isZero();
    }
  }

  /** After a crash the catalog is that of its last snapshot until a leader commits the rest. */
  @Test
  void aCrashDoesNotUndoChangesOfAccess() {
    LocalCatalog latest = initialized();
    try (AccessControl _ = start(latest)) {
      change(latest, ChangeAccessRequest.newBuilder().setEnforced(true));
    }
    start(latest).close();

    assertThat(servesWithoutLeader(new LocalCatalog())).isFalse();
    assertThat(servesWithoutLeader(initialized())).isFalse();
    assertThat(servesWithoutLeader(latest)).isTrue();
  }

  @Test
  void aClosedServerStaysClosedAfterAFailedWrite() throws IOException {
    Path obstacle = Files.createDirectories(data.resolve("ACCESS.new/full"));
    try (AccessControl access = start(initialized())) {
      assertThat(data.resolve("ACCESS")).doesNotExist();
      Files.delete(obstacle);
      Files.deleteIfExists(obstacle.getParent());
      access.confirm();
    }
    assertThat(servesWithoutLeader(new LocalCatalog())).isFalse();
  }
}
