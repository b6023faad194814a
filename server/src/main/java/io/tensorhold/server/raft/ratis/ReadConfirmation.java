package io.tensorhold.server.raft.ratis;

import java.lang.classfile.ClassTransform;
import java.lang.classfile.CodeBuilder;
import java.lang.classfile.CodeElement;
import java.lang.classfile.instruction.InvokeInstruction;
import java.lang.constant.ClassDesc;
import java.util.NavigableMap;
import java.util.function.Function;
import org.apache.ratis.server.impl.ServerImplUtils;

/**
 * A correction that has a leader without a lease confirm each read with heartbeats of its own.
 *
 * <p>Ratis 3.3.1 confirms a commit index once, and lets reads of one index share heartbeats that
 * were sent before they began. The index of a deposed leader stands still, so that leader would
 * answer reads until it learns of its successor.
 */
public final class ReadConfirmation {
  private static final ClassDesc SELF = ClassDesc.of(ReadConfirmation.class.getName());

  private ReadConfirmation() {}

  /** Corrects the class. To be called before a group has a leader. */
  public static void correct() {
    ClassCorrection.apply(
        ServerImplUtils.class,
        "ReadIndexHeartbeats$AppendEntriesListeners.class",
        ClassTransform.transformingMethodBodies(ReadConfirmation::redirect),
        "a deposed leader can answer pulls with old values");
  }

  private static void redirect(CodeBuilder code, CodeElement element) {
    switch (element) {
      case InvokeInstruction call when call.name().equalsString("computeIfAbsent") ->
          code.invokestatic(
              SELF, "listen", call.typeSymbol().insertParameterTypes(0, call.owner().asSymbol()));
      case InvokeInstruction call when call.name().equalsString("updateToMax") ->
          code.pop().pop2().pop().iconst_0(); // no index is remembered as confirmed
      default -> code.with(element);
    }
  }

  /**
   * Adds a listener for one read; called by the corrected class, under its lock.
   *
   * @param waiting listeners by the index that a follower must have committed. Keys below zero let
   *     every follower confirm, which is all that Raft asks
   * @param listeners makes one, which asks for heartbeats
   */
  public static <I, L> L listen(NavigableMap<Long, L> waiting, I index, Function<I, L> listeners) {
    L listener = listeners.apply(index);
    waiting.put(waiting.isEmpty() ? -1 : waiting.firstKey() - 1, listener);
    var _ = listeners.apply(index); // its own heartbeats may have left before it began to listen
    return listener;
  }
}
