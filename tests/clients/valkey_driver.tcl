# Runs one file of Valkey's suite for valkey_suite.py. In the checkout: tclsh valkey_driver.tcl PORT FILE LEFT_OUT_PATTERN...
#
# It prints `result`, the outcome, the name and the details of each test, separated by tabs. It takes the definitions of the suite's
# runner but not its main program, which probes ports on all interfaces.

set runner [read [open tests/test_helper.tcl]]
eval [string range $runner 0 [string first "\n# parse arguments" $runner]]

set ::left_out [lassign $argv ::port test_file]
foreach option {external durable ignoreencoding ignoredigest} { set ::$option 1 }
set ::denytags {slow repl needs:repl needs:debug needs:pfdebug needs:save needs:config-maxmemory}
set ::test_server_fd stdout
set ::reply_timeout_ms 20000
expr {srand(1)}

proc send_data_packet {channel outcome text args} {
    if {$outcome ni {ok err skip}} return
    set details [lassign [split $text "\n"] name]
    set name [string map [list " in $::curfile" ""] $name]
    puts $channel [join [list result $outcome $name [string range [join $details] 0 600]] "\t"]
    flush $channel
}

rename test suite_test
proc test {name body args} {
    # These commands would reach other servers or processes.
    set is_left_out [regexp -nocase {\m(migrate|replicaof|slaveof|exec kill)\M} $body]
    foreach pattern $::left_out {
        if {[string match -nocase $pattern $name]} { set is_left_out 1 }
    }
    if {$is_left_out} { return [send_data_packet stdout skip $name] }
    set failed $::num_failed
    set last_client $::redis::id
    uplevel 1 [list suite_test $name $body {*}$args]
    if {$::num_failed > $failed && [llength $::servers]} {
        # The test may have left clients blocked, subscribed or in a transaction.
        reconnect
        foreach id [array names ::redis::fd] {
            if {$id > $last_client && $id != $::redis::id} { ::redis::redisHandle$id close }
        }
    }
}

rename ::redis::redis_safe_read ::redis::suite_read
proc ::redis::redis_safe_read {channel length} {
    if {[chan pending input $channel] == 0} {
        set timer [after $::reply_timeout_ms {set ::is_readable 0}]
        fileevent $channel readable {set ::is_readable 1}
        vwait ::is_readable
        after cancel $timer
        fileevent $channel readable {}
        if {!$::is_readable} { error "assertion:no reply" }
    }
    suite_read $channel $length
}

# The settings that select Valkey's encodings change no reply, so they are kept here.
set ::encoding_pattern {-max-(ziplist|listpack|intset)-|^(list-compress-depth|sanitize-dump-payload|lazyfree-.*|save)$}
set ::unanswered_client {}

rename ::redis::__dispatch__raw__ ::redis::suite_dispatch
proc ::redis::__dispatch__raw__ {id command arguments} {
    lassign $arguments verb name value
    if {[string equal -nocase $command config] && [regexp -- $::encoding_pattern $name]} {
        if {[string equal -nocase $verb set]} {
            set ::encoding_settings($name) $value
            return OK
        }
        return [list $name [expr {[info exists ::encoding_settings($name)] ? $::encoding_settings($name) : 128}]]
    }
    # Many tests assume that a command has run once it is sent, as it has in a server with one thread.
    if {$::unanswered_client ni [list {} $id]} { after 30 }
    set ::unanswered_client [expr {$::redis::deferred($id) && $command ni {read close} ? $id : {}}]
    suite_dispatch $id $command $arguments
}

# The tests of SORT make three sequential writes for each element.
set smaller_data {"10000 lpush" "200 lpush" "1000 lpush" "100 lpush" "10000 sadd" "200 sadd" "1000 sadd" "100 sadd"}
set path tests/unit/$test_file.tcl
execute_test_code $test_file $path [string map $smaller_data [read [open $path]]]
