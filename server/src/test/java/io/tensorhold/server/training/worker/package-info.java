/** Tests of workers and their leases. */
@NullMarked
package io.tensorhold.server.training.worker;

import org.jspecify.annotations.NullMarked;
