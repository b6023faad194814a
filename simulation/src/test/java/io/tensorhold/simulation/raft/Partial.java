package io.tensorhold.simulation.raft;

import io.tensorhold.simulation.Simulation;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;

/**
 * Proxies for wide interfaces, implemented by an object that has only the methods that are called.
 * Default methods are those of the interface; any other call fails with the name of the missing
 * method.
 */
final class Partial {
  private Partial() {}

  @SuppressWarnings("ReferenceEquality") // as proxies are told apart
  static <T> T of(Class<T> type, Object has) {
    InvocationHandler handler =
        (proxy, method, arguments) -> {
          Method own = find(has, method);
          if (own != null) {
            try {
              return own.invoke(has, arguments);
            } catch (InvocationTargetException e) {
              throw e.getCause();
            }
          }
          if (method.isDefault()) {
            return InvocationHandler.invokeDefault(proxy, method, arguments);
          }
          return switch (method.getName()) {
            case "equals" -> proxy == arguments[0];
            case "hashCode" -> has.hashCode();
            case "toString" -> has.toString();
            default -> { // a finding too, since servers log what fails and go on
              String lack = "the simulated Raft has no " + method;
              Simulation.current().find(lack);
              throw new UnsupportedOperationException(lack);
            }
          };
        };
    return type.cast(
        Proxy.newProxyInstance(Partial.class.getClassLoader(), new Class<?>[] {type}, handler));
  }

  private static @org.jspecify.annotations.Nullable Method find(Object has, Method wanted) {
    if (wanted.getDeclaringClass() == Object.class) {
      return null;
    }
    try {
      Method own = has.getClass().getDeclaredMethod(wanted.getName(), wanted.getParameterTypes());
      own.setAccessible(true);
      return own;
    } catch (NoSuchMethodException e) {
      return null;
    }
  }
}
