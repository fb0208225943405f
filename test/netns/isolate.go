package netns

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// insideVariable marks the test binary that Isolate has started.
const insideVariable = "HEADGATE_TEST_NETNS"

// Inside reports whether this process runs in the namespace that Isolate made.
func Inside() bool { return os.Getenv(insideVariable) != "" }

// Isolate is for TestMain, and returns its exit code. It starts the test binary again in a new network namespace, where it calls
// run. The namespace has only loopback, with all of 10.244.0.0/16 local. Processes that are left in it at the end are killed.
// Where no namespace can be made, as without root, Isolate calls run in place.
func Isolate(run func() int) int {
	if Inside() {
		return run()
	}
	handle, err := unshare()
	if err != nil {
		return run()
	}
	namespace := os.NewFile(uintptr(handle), "network namespace")
	defer func() { _ = namespace.Close() }()
	code := 1
	err = (&Namespace{handle: handle}).Do(func() (err error) {
		code, err = runAgain()
		return err
	})
	if err = errors.Join(err, killAllIn(namespace)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

// runAgain needs a locked thread, because Pdeathsig follows the thread that starts the child.
func runAgain() (code int, err error) {
	const setup = `ip link set lo up && ip route add local 10.244.0.0/16 dev lo && exec "$0" "$@"`
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}
	cmd := exec.CommandContext(context.Background(), "/bin/sh", append([]string{"-c", setup, self}, os.Args[1:]...)...)
	cmd.Env = append(os.Environ(), insideVariable+"=1")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT)
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	go func() {
		for s := range signals {
			_ = cmd.Process.Signal(s)
		}
	}()
	err = cmd.Wait()
	if exit := new(exec.ExitError); errors.As(err, &exit) && exit.ExitCode() >= 0 {
		return exit.ExitCode(), nil
	}
	return 0, err
}

// killAllIn kills the other processes of a namespace. It looks again until there is none, because nginx replaces a killed worker.
func killAllIn(namespace *os.File) error {
	ours, err := namespace.Stat()
	if err != nil {
		return err
	}
	for found := true; found; {
		found = false
		links, _ := filepath.Glob("/proc/[0-9]*/ns/net") // the pattern is valid
		for _, link := range links {
			pid, _ := strconv.Atoi(strings.Split(link, "/")[2])
			if theirs, err := os.Stat(link); err == nil && os.SameFile(ours, theirs) && pid != os.Getpid() {
				found = syscall.Kill(pid, syscall.SIGKILL) == nil || found
			}
		}
	}
	return nil
}
