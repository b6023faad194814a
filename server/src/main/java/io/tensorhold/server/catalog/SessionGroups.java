package io.tensorhold.server.catalog;

import io.tensorhold.server.base.SessionNumber;
import java.util.BitSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * Divides the groups of sessions among the identities that push. Shards forget sessions of the
 * group with the most, so identities that share one can end each other's workers.
 *
 * <p>Each gets the first free slot from its name's hash on. That keeps most of them in place when
 * another comes or goes, which matters since open sessions stay in their groups. Immutable.
 */
final class SessionGroups {
  private static final int MIN_SLOTS = 32;

  private final int slots;
  private final Map<String, Integer> slotByName = new HashMap<>();

  SessionGroups(List<String> names) {
    int count = MIN_SLOTS;
    while (count < Math.min(names.size(), SessionNumber.CLIENTS)) {
      count *= 2;
    }
    this.slots = count;
    BitSet taken = new BitSet(slots);
    for (String name : names.subList(0, Math.min(names.size(), slots))) {
      int free = taken.nextClearBit(home(name));
      int slot = free < slots ? free : taken.nextClearBit(0);
      taken.set(slot);
      slotByName.put(name, slot);
    }
  }

  private int home(String name) {
    return Math.floorMod(name.hashCode(), slots);
  }

  /** The group of an identity's connection. */
  int of(String name, int connection) {
    int width = SessionNumber.CLIENTS / slots;
    return slotByName.getOrDefault(name, home(name)) * width + Math.floorMod(connection, width);
  }
}
