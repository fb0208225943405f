// Package gateway_test serves the kinds of Gateway API from a folder of manifests, with the real binary and nginx, in a network
// namespace. All tests share one daemon; each has a namespace and an address of its own.
package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"headgate/test/cluster/harness"
	"headgate/test/product"
)

// hostAddress stands for an address of the edge host. A Gateway that names none is served there, beside Ingresses.
const hostAddress = "127.0.0.1"

const sharedSettings = `
listeners: {http: ["0.0.0.0:80"], https: ["0.0.0.0:443"]}
`

const commonSettings = `
manifests: [%[1]s/manifests]
stateDir: %[1]s/state
runtimeDir: %[1]s/run
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 2}
upstreams: {allowLoopback: true}
metrics: {listen: ""}
dashboard: {listen: ""}
controllerNames: [headgate.io/test]
loadBalancer: {pools: [{name: gateways, addresses: [10.244.128.0/20], autoAssign: false}]}
`

const classes = `
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: headgate}
spec: {controllerName: headgate.io/test}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: headgate}
spec: {controller: headgate.io/test}
`

var (
	binary string
	shared *daemon
)

func TestMain(m *testing.M) {
	harness.Isolate(func() int {
		if err := run(m); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		return 0
	})
}

func run(m *testing.M) error {
	dir, err := os.MkdirTemp("", "headgate-test-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	binary, shared = filepath.Join(dir, "headgate"), &daemon{dir: dir}
	if err := errors.Join(product.Build(binary), shared.configure(sharedSettings)); err != nil {
		return err
	}
	if err := shared.start(); err != nil {
		return err
	}
	if m.Run() != 0 {
		err = errors.New(shared.logs())
	}
	return errors.Join(err, shared.stop())
}

// daemon is `headgate run` with its proxy.
type daemon struct {
	dir string
	cmd *exec.Cmd
	log product.Log

	edits    atomic.Int32 // files that were applied
	settling sync.Mutex   // guards settled
	settled  int32        // edits that are known to be in force
}

func (d *daemon) path(name string) string { return filepath.Join(d.dir, name) }

func (d *daemon) configure(settings string) error {
	return errors.Join(os.Chmod(d.dir, 0o755), os.MkdirAll(d.path("manifests"), 0o755),
		os.WriteFile(d.path("manifests/classes.yaml"), []byte(classes), 0o600),
		os.WriteFile(d.path("headgate.yaml"), []byte(fmt.Sprintf(commonSettings, d.dir)+settings), 0o600))
}

func (d *daemon) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, binary, append(args, "--config", d.path("headgate.yaml"))...)
	if proxy := os.Getenv("HEADGATE_TEST_PROXY"); proxy != "" {
		cmd.Env = append(os.Environ(), "HEADGATE_PROXY_BINARY="+proxy)
	}
	return cmd
}

func (d *daemon) start() error {
	d.cmd = d.command(context.Background(), "run")
	d.cmd.Stdout, d.cmd.Stderr = &d.log, &d.log
	d.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	started := make(chan error)
	go func() {
		// Pdeathsig follows the thread that starts the child, and package socket ends the threads that it dials on.
		runtime.LockOSThread()
		started <- d.cmd.Start()
		select {}
	}()
	return <-started
}

// stop also fails if the proxy has logged what no input may cause.
func (d *daemon) stop() error {
	err := errors.Join(d.cmd.Process.Signal(syscall.SIGTERM), d.cmd.Wait())
	if lines := product.Complaints(d.dir); lines != "" {
		return errors.Join(err, errors.New(tail(lines)))
	}
	return err
}

func (d *daemon) logs() string {
	return "the daemon:\n" + tail(d.log.String()) + "\nthe proxy:\n" + tail(product.ErrorLogs(d.dir))
}

func tail(text string) string { return text[max(0, len(text)-4000):] }
