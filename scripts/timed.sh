#!/usr/bin/env bash
# Runs a command, and appends a line to FILE: wall time and CPU time in seconds, exit status, and NAME. The name "." stands for the
# current folder. The CPU time includes all children that were waited for.
#
#   scripts/timed.sh FILE NAME COMMAND...
file=$1 name=$2
shift 2
[ "$name" != . ] || name=${PWD#"${0%scripts/timed.sh}"}

"$@"
status=$?
read -ra stat </proc/$$/stat # proc_pid_stat(5): cutime and cstime, in hundredths of a second
echo "$SECONDS $(((stat[15] + stat[16]) / 100)) $status $name" >>"$file"
exit "$status"
