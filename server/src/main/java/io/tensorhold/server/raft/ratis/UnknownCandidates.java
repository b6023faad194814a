package io.tensorhold.server.raft.ratis;

import java.lang.classfile.ClassBuilder;
import java.lang.classfile.ClassElement;
import java.lang.classfile.CodeBuilder;
import java.lang.classfile.MethodModel;
import java.lang.constant.ClassDesc;
import java.lang.constant.ConstantDescs;
import java.lang.constant.MethodTypeDesc;
import org.apache.ratis.protocol.RaftPeer;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.RaftConfiguration;
import org.apache.ratis.server.impl.ServerImplUtils;
import org.jspecify.annotations.Nullable;

/**
 * Lets a member vote for a candidate that has joined the group while it was away.
 *
 * <p>Ratis 3.3.1 refuses candidates that the voter's own log does not name. If a third voter then
 * fails, the two that are left never have a leader: only the new one has all entries, and only a
 * leader could tell the other one of it. In Raft the logs alone decide (Ongaro's thesis, section
 * 4.1). Here they do, unless the voter hears from a leader: a server that was removed must not
 * depose that.
 *
 * <p>The class is changed before Ratis loads it, as in {@link AtomicFiles}.
 */
public final class UnknownCandidates {
  private static final String PACKAGE = ServerImplUtils.class.getPackageName();
  private static final ClassDesc VOTE = ClassDesc.of(PACKAGE, "VoteContext");
  private static final ClassDesc PEER_ID = ClassDesc.of(RaftPeerId.class.getName());

  private UnknownCandidates() {}

  /** Corrects the class, once in a process. To be called before Ratis starts a group. */
  public static void correct() {
    ClassCorrection.apply(
        ServerImplUtils.class,
        "VoteContext.class",
        UnknownCandidates::redirect,
        "a replica that has missed a move can leave its group without a leader");
  }

  private static void redirect(ClassBuilder type, ClassElement element) {
    if (element instanceof MethodModel method && method.methodName().equalsString("checkConf")) {
      type.withMethodBody(
          method.methodName(),
          method.methodType(),
          method.flags().flagsMask(),
          code -> callCandidate(code, method.methodTypeSymbol().returnType()));
    } else {
      type.with(element);
    }
  }

  private static void callCandidate(CodeBuilder code, ClassDesc peer) {
    ClassDesc members = ClassDesc.of(RaftConfiguration.class.getName());
    code.aload(0)
        .getfield(VOTE, "conf", ClassDesc.of(PACKAGE, "RaftConfigurationImpl"))
        .aload(0)
        .getfield(VOTE, "candidateId", PEER_ID)
        .aload(0)
        .invokespecial(VOTE, "checkLeader", MethodTypeDesc.of(ConstantDescs.CD_boolean))
        .invokestatic(
            ClassDesc.of(UnknownCandidates.class.getName()),
            "candidate",
            MethodTypeDesc.of(peer, members, PEER_ID, ConstantDescs.CD_boolean))
        .areturn();
  }

  /** The candidate, if its term and log are to be looked at; called by the corrected class. */
  public static @Nullable RaftPeer candidate(
      RaftConfiguration members, RaftPeerId id, boolean leaderless) {
    return members.getCurrentPeers().stream()
        .filter(voter -> voter.getId().equals(id))
        .findAny()
        .orElse(leaderless ? RaftPeer.newBuilder().setId(id).build() : null);
  }
}
