/** Tests of bulk synchronous steps. */
@NullMarked
package io.tensorhold.server.training.bsp;

import org.jspecify.annotations.NullMarked;
