// Package apiserver gives a test a real Kubernetes API server. It builds bin/testcluster, starts it as a child process, and provides
// clients and credentials. A test can stop, kill and resume the server to simulate an outage.
//
// Main moves the tests into their own network namespace, in which all of 10.244.0.0/16 is local. Backends must listen on those addresses,
// because the API server rejects EndpointSlices with loopback addresses. Pods get addresses in 10.244.128.0/17,
// so hand-written EndpointSlices should use the lower half.
package apiserver

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"k8s.io/client-go/discovery/cached/memory"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/restmapper"
	"k8s.io/client-go/tools/clientcmd"

	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

const (
	readyTimeout = 5 * time.Minute
	exitTimeout  = 2 * time.Minute
)

// Cluster is one running API server. Its methods fail the given test on any error, and are not safe for concurrent use.
type Cluster struct {
	// Client has full rights and no client-side rate limit.
	Client kubernetes.Interface
	// KubeconfigPath is an administrator's kubeconfig. The file and URL stay valid across Stop, Kill, Resume and Restart.
	KubeconfigPath string
	URL            string

	mapper    *restmapper.DeferredDiscoveryRESTMapper
	dir       string
	binary    string
	flags     []string
	podFlags  []string
	api       *process // nil while the API server is stopped
	podRunner *process // runs the pods; nil if the cluster has no pods
}

// Option configures the cluster that Start creates.
type Option func(*options)

type options struct {
	runPods  bool
	flags    []string
	podFlags []string
}

// All clusters give their pods the same addresses, so the tests of a process take turns. One test cannot have two clusters with pods.
var podAddresses sync.Mutex //nolint:gochecknoglobals // the addresses belong to the whole process

// WithPods runs pods as local processes. A separate child process manages them, so they survive an outage of the API server.
func WithPods() Option { return func(o *options) { o.runPods = true } }

// WithDualStack lets Services have IPv6 addresses, too.
func WithDualStack() Option { return func(o *options) { o.flags = append(o.flags, "--dual-stack") } }

// WithoutStreamingLists makes clients list in pages, as they must up to Kubernetes 1.31 and in 1.33.
func WithoutStreamingLists() Option {
	return func(o *options) { o.flags = append(o.flags, "--no-streaming-lists") }
}

// WithImage runs binary for each pod whose full image name matches pattern, in the syntax of path.Match.
func WithImage(pattern, binary string) Option {
	return func(o *options) {
		o.runPods = true
		o.podFlags = append(o.podFlags, "--image", pattern+"="+binary)
	}
}

// WithIsolatedPods gives each pod a network namespace, its Secret and ConfigMap volumes, and logs. The test's network namespace acts as
// the node, so the test must add nodeIP to it and remove Main's local route for 10.244.0.0/16. Pod binaries must be statically linked.
func WithIsolatedPods(nodeIP string) Option {
	return func(o *options) {
		o.runPods = true
		o.podFlags = append(o.podFlags, "--isolate", "--node-ip", nodeIP)
	}
}

// Start starts a cluster that ends with the test, and returns once it is ready (about three seconds).
func Start(t testing.TB, opts ...Option) *Cluster {
	t.Helper()
	var o options
	for _, opt := range opts {
		opt(&o)
	}
	if o.runPods {
		podAddresses.Lock()
		t.Cleanup(podAddresses.Unlock)
	}
	binary := product.Program(t, "testcluster")
	//nolint:usetesting // the API server's unix paths must stay short, and a subtest's name is long
	dir, err := os.MkdirTemp("", "testcluster-")
	product.Must(t, err)
	_, port, _ := net.SplitHostPort(product.FreeAddress(t)) // the port stays reserved while the server is stopped
	c := &Cluster{binary: binary, dir: dir, flags: append(o.flags, "--port", port)}
	t.Cleanup(func() { c.close(t) })
	c.Resume(t) // also performs the first start
	c.Client = kubernetes.NewForConfigOrDie(c.Config())
	c.mapper = restmapper.NewDeferredDiscoveryRESTMapper(memory.NewMemCacheClient(c.Client.Discovery()))
	if o.runPods {
		// Pods with EchoImage run the test binary itself, which Main then turns into an HTTP echo server.
		self, err := os.Executable()
		product.Must(t, err)
		c.podFlags = append(o.podFlags, "--image", EchoImage+":*="+self)
		c.startPods(t)
	}
	return c
}

func (c *Cluster) Config() *rest.Config {
	cfg, err := clientcmd.BuildConfigFromFlags("", c.KubeconfigPath)
	if err != nil {
		panic(fmt.Sprintf("read our own kubeconfig: %v", err))
	}
	cfg.QPS = -1
	return cfg
}

// Stop ends the API server (and its controllers and etcd) gracefully. Pods and data stay.
func (c *Cluster) Stop(t testing.TB) {
	t.Helper()
	c.halt(t, syscall.SIGTERM)
}

// Kill ends the API server (and its controllers and etcd) with SIGKILL. Pods and data stay.
func (c *Cluster) Kill(t testing.TB) {
	t.Helper()
	c.halt(t, syscall.SIGKILL)
}

func (c *Cluster) halt(t testing.TB, sig syscall.Signal) {
	t.Helper()
	if c.api == nil {
		t.Fatal("the API server is not running")
	}
	product.Must(t, c.api.stop(sig))
	c.api = nil
}

// Resume starts the API server again at the same URL, with the same data, keys and credentials.
func (c *Cluster) Resume(t testing.TB) {
	t.Helper()
	if c.api != nil {
		t.Fatal("the API server is already running")
	}
	// With --ephemeral, the server removes its folder when its stdin closes, which means that the test has ended.
	// After a signal, as from Stop or Kill, it keeps the folder for the next Resume.
	args := append([]string{"--dir", c.dir, "--ephemeral"}, c.flags...)
	p, readyLine, err := startProcess(c.binary, filepath.Join(c.dir, "testcluster.log"), args...)
	if firstStart := c.URL == ""; firstStart && errors.Is(err, os.ErrDeadlineExceeded) {
		needs.SetupTimedOut(t, fmt.Errorf("start API server: %w", err))
	}
	if err != nil {
		t.Fatalf("start API server: %v", err)
	}
	if len(readyLine) != 3 {
		t.Fatalf("testcluster said %q, want READY, URL and kubeconfig", readyLine)
	}
	c.api = p
	c.URL = readyLine[1]
	c.KubeconfigPath = readyLine[2]
}

func (c *Cluster) Restart(t testing.TB) {
	t.Helper()
	c.Stop(t)
	c.Resume(t)
}

func (c *Cluster) startPods(t testing.TB) {
	t.Helper()
	args := append([]string{"pods", "--kubeconfig", c.KubeconfigPath}, c.podFlags...)
	p, _, err := startProcess(c.binary, filepath.Join(c.dir, "pods.log"), args...)
	if err != nil {
		t.Fatalf("start pod runner: %v", err)
	}
	c.podRunner = p
}

func (c *Cluster) close(t testing.TB) {
	if t.Failed() {
		for _, name := range []string{"testcluster.log", "pods.log"} {
			t.Logf("%s:\n%s", name, tail(filepath.Join(c.dir, name)))
		}
	}
	for _, p := range []*process{c.podRunner, c.api} {
		if p == nil {
			continue
		}
		if err := p.stopByClosingStdin(); err != nil {
			t.Error(err)
		}
	}
	if err := os.RemoveAll(c.dir); err != nil {
		t.Error(err)
	}
}

// process is a child process that exits when its stdin closes. So it never outlives the test, even if the test is killed.
type process struct {
	cmd   *exec.Cmd
	stdin io.Closer
	done  chan error
}

// startProcess starts a child process, and waits until the child has printed a line that begins with READY. It also returns the words of
// that line.
func startProcess(binary, logPath string, args ...string) (*process, []string, error) {
	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = log.Close() }()
	cmd := exec.CommandContext(context.Background(), binary, args...)
	cmd.Env = append(os.Environ(), "GOGC=400") // a third less CPU time for 80 MB more
	cmd.Stderr = log
	// In its own process group, the child does not receive Ctrl-C. It exits when the test does.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, nil, err
	}
	stdout, childStdout, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	cmd.Stdout = childStdout
	err = cmd.Start()
	_ = childStdout.Close()
	if err != nil {
		_ = stdout.Close()
		return nil, nil, err
	}
	p := &process{cmd: cmd, stdin: stdin, done: make(chan error, 1)}
	go func() { p.done <- cmd.Wait() }()
	fields, err := awaitReady(stdout)
	if err != nil {
		return nil, nil, errors.Join(err, p.stop(syscall.SIGKILL), errors.New(tail(logPath)))
	}
	return p, fields, nil
}

func awaitReady(stdout *os.File) ([]string, error) {
	defer func() { _ = stdout.Close() }()
	if err := stdout.SetReadDeadline(time.Now().Add(readyTimeout)); err != nil {
		return nil, err
	}
	line, err := bufio.NewReader(stdout).ReadString('\n')
	if fields := strings.Fields(line); len(fields) > 0 && fields[0] == "READY" {
		return fields, nil
	}
	return nil, fmt.Errorf("wait for READY, got %q: %w", line, err)
}

// stop sends a signal and waits for the child. A non-zero exit is an error, except after SIGKILL.
func (p *process) stop(sig syscall.Signal) error {
	if err := p.cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	defer func() { _ = p.stdin.Close() }()
	exitErr, timeoutErr := p.awaitExit()
	if sig == syscall.SIGKILL {
		return timeoutErr
	}
	return errors.Join(exitErr, timeoutErr)
}

// stopByClosingStdin ends the child as the end of the test process would, and waits for it.
func (p *process) stopByClosingStdin() error {
	_ = p.stdin.Close()
	exitErr, timeoutErr := p.awaitExit()
	return errors.Join(exitErr, timeoutErr)
}

// awaitExit waits for the child, and kills it after exitTimeout. At most one of the results is set.
func (p *process) awaitExit() (exitErr, timeoutErr error) {
	select {
	case err := <-p.done:
		if err != nil {
			return fmt.Errorf("testcluster ended badly: %w", err), nil
		}
		return nil, nil
	case <-time.After(exitTimeout):
		_ = p.cmd.Process.Kill()
		<-p.done
		return nil, fmt.Errorf("testcluster did not end within %s and was killed", exitTimeout)
	}
}

// tail returns the last 30 lines of a log, without info-level lines (prefix "I") and known noise.
func tail(path string) string {
	b, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	var kept []string
	for line := range strings.Lines(string(b)) {
		isInfo := strings.HasPrefix(line, "I")
		isNoise := strings.Contains(line, "addrConn.createTransport") || strings.Contains(line, "Skipping API")
		if !isInfo && !isNoise {
			kept = append(kept, line)
		}
	}
	return strings.Join(kept[max(0, len(kept)-30):], "")
}
