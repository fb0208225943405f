package netns

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const networkNamespaceVariable = "HEADGATE_TEST_NETNS"

const userNamespaceVariable = "HEADGATE_TEST_USERNS"

// Isolated returns an error if Isolate could not create a namespace.
func Isolated() error {
	if !Inside() {
		return errors.New("the test needs a network namespace: run it as root, or allow unprivileged user namespaces")
	}
	return nil
}

// Inside reports whether this process runs in the namespace that Isolate made.
func Inside() bool { return os.Getenv(networkNamespaceVariable) != "" }

// Isolate calls run in a new network namespace, and returns the exit code. Call it from TestMain. The namespace has only a loopback
// interface, on which all of 10.244.0.0/16 is local. Processes that are left in the namespace at the end are killed.
//
// Isolate works by starting the test binary again, so TestMain calls it once in each of up to three processes:
//
//  1. The first process creates the network namespace, and starts process 3 in it. Without the permission, it starts process 2 instead.
//  2. This process runs in a user namespace, which grants that permission. It creates the network namespace, and starts process 3 in it.
//  3. This process is inside the network namespace, and calls run.
//
// If user namespaces are forbidden too, Isolate calls run without any isolation.
func Isolate(run func() int) int {
	if Inside() {
		return run()
	}
	handle, err := unshare()
	if err != nil {
		return restartInUserNamespace(run)
	}
	namespace := os.NewFile(uintptr(handle), "network namespace")
	defer func() { _ = namespace.Close() }()
	code := 1
	err = (&Namespace{handle: handle}).Do(func() (err error) {
		const setup = `ip link set lo up && ip route add local 10.244.0.0/16 dev lo`
		code, err = runAgain(setup, networkNamespaceVariable, &syscall.SysProcAttr{})
		return err
	})
	if err = errors.Join(err, killAllIn(namespace)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

// restartInUserNamespace starts the test binary again in a user namespace, with the same user ID and the capabilities that Isolate needs.
func restartInUserNamespace(run func() int) int {
	if os.Getenv(userNamespaceVariable) != "" {
		// This process is already in the user namespace, and still could not create a network namespace, because a security module has withheld
		// the capabilities. Give up, and run without isolation.
		return run()
	}
	runtime.LockOSThread() // for runAgain
	const noSetup = "true" // the shell command that does nothing
	code, err := runAgain(noSetup, userNamespaceVariable, &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: os.Getuid(), HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: os.Getgid(), HostID: os.Getgid(), Size: 1}},
		AmbientCaps: []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_NET_ADMIN, unix.CAP_NET_RAW, unix.CAP_NET_BIND_SERVICE},
	})
	runtime.UnlockOSThread()
	switch {
	case errors.Is(err, errNotStarted): // User namespaces are forbidden, so run without isolation.
		return run()
	case err != nil:
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

// Interruptions returns the signals that ask a test run to end. SIGHUP is left out under nohup, because a handler would undo its effect.
func Interruptions() []os.Signal {
	if signal.Ignored(syscall.SIGHUP) {
		return []os.Signal{syscall.SIGINT, syscall.SIGTERM}
	}
	return []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP}
}

var errNotStarted = errors.New("cannot start the test binary again")

// runAgain runs the shell command setup, and then the test binary with the same arguments. markerVariable names an environment variable to
// set. The caller must be locked to its thread, because the kernel sends Pdeathsig to the child when the thread that started it exits.
func runAgain(setup, markerVariable string, attributes *syscall.SysProcAttr) (code int, err error) {
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}
	script := setup + ` && exec "$0" "$@"`
	cmd := exec.CommandContext(context.Background(), "/bin/sh", append([]string{"-c", script, self}, os.Args[1:]...)...)
	cmd.Env = append(os.Environ(), markerVariable+"=1")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = attributes
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, append(Interruptions(), syscall.SIGQUIT)...)
	defer signal.Stop(signals)
	if err := cmd.Start(); err != nil {
		return 0, fmt.Errorf("%w: %w", errNotStarted, err)
	}
	go func() {
		for s := range signals {
			_ = cmd.Process.Signal(s)
		}
	}()
	err = cmd.Wait()
	// A failing exit code is a normal result. ExitCode is -1 if a signal has killed the child, which is returned as an error.
	if exit := new(exec.ExitError); errors.As(err, &exit) && exit.ExitCode() >= 0 {
		return exit.ExitCode(), nil
	}
	return 0, err
}

// killAllIn kills all processes in a namespace, except this one. It repeats until it finds none, because nginx replaces a killed worker.
func killAllIn(namespace *os.File) error {
	ours, err := namespace.Stat()
	if err != nil {
		return err
	}
	for {
		killedAny := false
		links, _ := filepath.Glob("/proc/[0-9]*/ns/net") // the pattern is valid
		for _, link := range links {
			pid, _ := strconv.Atoi(strings.Split(link, "/")[2])
			theirs, err := os.Stat(link)
			isInNamespace := err == nil && os.SameFile(ours, theirs)
			if !isInNamespace || pid == os.Getpid() {
				continue
			}
			if err := syscall.Kill(pid, syscall.SIGKILL); err == nil {
				killedAny = true
			}
		}
		if !killedAny {
			return nil
		}
	}
}
