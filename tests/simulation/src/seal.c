/* Seals a process that simulates services off from the machine, if SIMULATION_SEALED is in its environment. Services
 * have code that uses the machine directly, such as health probes and gossip: it must not reach a real host at a
 * simulated address. So the process cannot create a socket. Its real clocks stand still, so that all runtimes start at
 * one instant and no real time reaches a message. Its id, which names the holders of locks, is the same in every run.
 * Any other process gets what the kernel says. */

#include <errno.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* What every clock of a sealed process shows, in seconds; services.rs checks it. */
#define SEALED_TIME 1000000000

/* Above the kernel's highest process id, so that it is no other process. */
#define SEALED_PID 5000000

static int is_sealed;

__attribute__((constructor)) static void read_environment(void) {
    is_sealed = getenv("SIMULATION_SEALED") != NULL;
}

int socket(int domain, int type, int protocol) {
    if (!is_sealed) {
        return (int)syscall(SYS_socket, domain, type, protocol);
    }
    errno = ENETDOWN;
    return -1;
}

pid_t getpid(void) {
    return is_sealed ? SEALED_PID : (pid_t)syscall(SYS_getpid);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (!is_sealed) {
        return (int)syscall(SYS_clock_gettime, clock, now);
    }
    now->tv_sec = SEALED_TIME;
    now->tv_nsec = 0;
    return 0;
}
