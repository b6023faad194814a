/**
 * Bulk synchronous steps: gradients wait in a buffer for those of the other ranks, and their mean
 * goes to a sink.
 */
@NullMarked
package io.tensorhold.server.training.bsp;

import org.jspecify.annotations.NullMarked;
