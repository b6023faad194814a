package io.tensorhold.server.raft.log;

import java.lang.reflect.Field;
import java.util.function.Supplier;
import org.apache.ratis.server.RaftServer;

/** A private field of an object of Ratis, which has no method for it. */
record RatisField(Object of, Field field) {
  static RatisField named(Object of, String name) throws ReflectiveOperationException {
    Field field = of.getClass().getDeclaredField(name);
    field.setAccessible(true);
    return new RatisField(of, field);
  }

  /** A field of the writer of a group's log, which is opened if it is not open yet. */
  static RatisField ofLogWorker(RaftServer.Division member, String name)
      throws ReflectiveOperationException {
    Object state = named(member, "state").value();
    Object log = ((Supplier<?>) named(state, "log").value()).get();
    return named(named(log, "fileLogWorker").value(), name);
  }

  Object value() throws IllegalAccessException {
    return field.get(of);
  }

  void set(Object value) throws IllegalAccessException {
    field.set(of, value);
  }
}
