package product

import (
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"syscall"
	"testing"
)

// The ports of FreeAddress lie below those that the kernel gives to clients (net.ipv4.ip_local_port_range), which one of them
// would take before whoever was given the address listens on it, and above the fixed ones of the quickstart.
const firstPort, ports = 20_000, 12_000

// FreeAddress gives an address of loopback whose port is free. Until the test ends no other call gets it, in any process.
func FreeAddress(tb testing.TB) string {
	tb.Helper()
	for {
		address := net.JoinHostPort("127.0.0.1", strconv.Itoa(firstPort+rand.IntN(ports))) //nolint:gosec // not a secret

		// An abstract socket is a lock within the network namespace, and ends with its process.
		lock, err := net.Listen("unix", "@headgate-test-"+address) //nolint:noctx // returns at once
		if err == nil {
			tb.Cleanup(func() { _ = lock.Close() })
			err = tryListen(address)
		}
		if err == nil {
			return address
		}
		if !errors.Is(err, syscall.EADDRINUSE) {
			tb.Fatal(err)
		}
	}
}

func tryListen(address string) error {
	// A child that is forked meanwhile would keep the port until its exec.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	l, err := net.Listen("tcp", address) //nolint:noctx // returns at once
	if err != nil {
		return err
	}
	return l.Close()
}
