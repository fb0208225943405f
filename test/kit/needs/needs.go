// Package needs lets a test state what it needs of the machine, such as root or nginx. Where that is missing, the test is skipped
// with the reason, so that `go test ./...` passes anywhere. With CI=true the test fails instead, because CI must run everything.
package needs

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"testing"
)

// Root returns an error unless the test runs as root.
func Root() error {
	if os.Geteuid() != 0 {
		return errors.New("the test needs root")
	}
	return nil
}

// Programs returns an error for the first program that is not installed. Each is given by its name or its path.
func Programs(names ...string) error {
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			return fmt.Errorf("%s is not installed: run `make deps`", name)
		}
	}
	return nil
}

// IPv6 returns an error unless a program can listen on ::1.
func IPv6() error {
	listener, err := net.ListenTCP("tcp6", &net.TCPAddr{IP: net.IPv6loopback})
	if err != nil {
		return fmt.Errorf("the test needs IPv6: %w", err)
	}
	return listener.Close()
}

// File returns an error if a file or folder is missing. The error recommends command, which creates it.
func File(path, command string) error {
	if _, err := os.Stat(path); err != nil {
		return fmt.Errorf("%s is missing: run `%s`", path, command)
	}
	return nil
}

// InCI reports whether a skipped test counts as a failure.
func InCI() bool { return os.Getenv("CI") == "true" }

// OrSkip skips the test if any of the checks has returned an error.
func OrSkip(tb testing.TB, checks ...error) {
	tb.Helper()
	switch err := errors.Join(checks...); {
	case err == nil:
	case InCI():
		tb.Fatalf("CI may not skip this test: %v", err)
	default:
		tb.Skip(err)
	}
}

// PackageSkipped is the prefix of the line that OrSkipPackage prints.
const PackageSkipped = "all tests of this package are skipped: "

// OrSkipPackage is OrSkip for TestMain, where no test exists yet. To skip, it ends the process. A package without a selected test
// needs nothing.
func OrSkipPackage(checks ...error) {
	err := errors.Join(checks...)
	if err == nil || !AnyTestSelected() {
		return
	}
	fmt.Println(PackageSkipped + err.Error())
	if InCI() {
		os.Exit(1)
	}
	// With this line, `go test` marks the package "[no tests to run]" instead of printing a plain "ok".
	fmt.Println("testing: warning: no tests to run")
	os.Exit(0)
}

// SetupTimeout is the prefix of the failure message of SetupTimedOut.
const SetupTimeout = "setup timed out: "

// SetupTimedOut fails a test whose environment, such as the API server, did not start in time. The runner of the system tests retries
// such a test once. Never use it when waiting for headgate itself, because a retry would hide a bug in the product.
func SetupTimedOut(tb testing.TB, cause error) {
	tb.Helper()
	if tb.Failed() {
		tb.Fatal(cause) // a rerun must not hide the earlier failure
	}
	tb.Fatal(SetupTimeout + cause.Error())
}
