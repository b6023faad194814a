/** Tests of the sinks of pushes. */
@NullMarked
package io.tensorhold.server.training.sink;

import org.jspecify.annotations.NullMarked;
