// @ts-check
// Repeats steps that miss one of flotilla's own deadlines on an overloaded machine.

/** The error of a request that the cluster has certainly not applied, as during a long election. */
export const NOT_APPLIED = /the request had no effect/;

const ATTEMPTS_MAX = 4;

/**
 * Runs `step`, and again if its error matches `transient`. Each repetition is logged.
 * @template T
 * @param {RegExp} transient
 * @param {() => Promise<T>} step
 */
export async function repeatAfter(transient, step) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await step();
    } catch (error) {
      if (attempt === ATTEMPTS_MAX || !transient.test(String(error))) throw error;
      console.error(`repeating a step after ${error}`);
    }
  }
}
