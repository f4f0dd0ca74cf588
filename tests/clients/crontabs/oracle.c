/* Prints when Debian's cron would start the job of one crontab line, without starting it.
 *
 *     TZ=ZONE oracle user|system AFTER_SECONDS COUNT <LINE
 *
 * compare.py links this with cron's own parser (entry.c, env.c, misc.c) and main loop (cron.c). This file replaces the clock, the
 * job queue and everything that touches the machine. Output: the times in seconds since 1970, "reboot", or "rejected".
 */
#include "cron.h"

#define YEARS_MAX 45

static time_t now, end;
static int left;
static user owner;

time_t virtual_time(time_t *unused) { return now; }

unsigned virtual_sleep(unsigned seconds) {
    now += seconds;
    if (now > end) exit(0);
    return 0;
}

/* cron looks for the file that says that the @reboot jobs have run. */
int any_file_exists(const char *path, int mode) { return 0; }

struct passwd *any_user(const char *name) {
    static struct passwd found = {.pw_name = "user", .pw_dir = "/"};
    return &found;
}

/* Times that clocks skip all fall on one minute; it is printed once. */
void job_add(entry *job, user *unused) {
    static time_t last;
    time_t minute = now / 60 * 60;
    if (minute == last) return;
    last = minute;
    printf("%ld\n", (long)minute);
    if (--left == 0) exit(0);
}

void load_database(cron_db *database) { database->head = &owner; }
int job_runqueue(void) { return 0; }
void check_orphans(cron_db *database) {}
void skip_acquire_daemonlock() {}
void skip_set_cron_uid() {}
void skip_set_cron_cwd() {}
void skip_log_it() {}

int cron_main(int count, char **arguments);

int main(int count, char **arguments) {
    now = atol(arguments[2]);
    end = now + YEARS_MAX * 366L * 86400;
    left = atoi(arguments[3]);
    owner.crontab = load_entry(stdin, NULL, strcmp(arguments[1], "system") ? any_user("") : NULL, env_init());
    if (!owner.crontab || owner.crontab->flags & WHEN_REBOOT) return puts(owner.crontab ? "reboot" : "rejected") < 0;
    return cron_main(2, (char *[]){"cron", "-f", NULL});
}
