package io.tensorhold.server.raft.ratis;

import java.lang.classfile.ClassTransform;
import java.lang.classfile.CodeBuilder;
import java.lang.classfile.CodeElement;
import java.lang.classfile.instruction.InvokeInstruction;
import org.apache.ratis.server.impl.ServerImplUtils;

/**
 * A correction of the deadlock of a listener that gets a vote.
 *
 * <p>Ratis 3.3.1 then waits for the listener's timer thread to end, and holds the group's lock
 * meanwhile. A thread that has just woken waits for that lock. It does nothing once it is told to
 * stop, so here nobody waits for it.
 *
 * <p>The class is changed before Ratis loads it, as in {@link AtomicFiles}.
 */
public final class ListenerPromotion {
  private ListenerPromotion() {}

  /** Corrects the class, once in a process. To be called before Ratis starts a group. */
  public static void correct() {
    ClassCorrection.apply(
        ServerImplUtils.class,
        "ServerState.class",
        ClassTransform.transformingMethodBodies(
            method -> method.methodName().equalsString("updateConfiguration"),
            ListenerPromotion::withoutJoin),
        "the catalog's replica can hang when it gets a vote");
  }

  /** The result of the call is discarded, and so is its future in its place. */
  private static void withoutJoin(CodeBuilder code, CodeElement element) {
    if (!(element instanceof InvokeInstruction call && call.name().equalsString("join"))) {
      code.with(element);
    }
  }
}
