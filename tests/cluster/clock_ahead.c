/* Preloaded into a daemon: its wall clock is a day ahead, or as the compiler is told. All other clocks are right. */
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#ifdef AHEAD_FILE
#include <fcntl.h>
#include <stdint.h>
#include <sys/mman.h>

/* The seconds are in a file, so that a test can move the clock of running processes. */
static int64_t ahead_s(void) {
    static volatile int64_t *mapped;
    if (!mapped) {
        int file = open(AHEAD_FILE, O_RDONLY | O_CLOEXEC);
        mapped = mmap(NULL, sizeof *mapped, PROT_READ, MAP_SHARED, file, 0);
        close(file);
    }
    return *mapped;
}
#define AHEAD_S ahead_s()

time_t time(time_t *also) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (also) {
        *also = now.tv_sec;
    }
    return now.tv_sec;
}
#endif

#ifndef AHEAD_S
#define AHEAD_S (24 * 60 * 60)
#endif

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = (int)syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && clock == CLOCK_REALTIME) {
        now->tv_sec += AHEAD_S;
    }
    return result;
}
