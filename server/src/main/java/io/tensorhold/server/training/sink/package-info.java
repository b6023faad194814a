/** A checked push, and where it ends: in the queue to the log, or in the overlay of the leader. */
@NullMarked
package io.tensorhold.server.training.sink;

import org.jspecify.annotations.NullMarked;
