// Command testcluster is a small but real Kubernetes cluster for tests: etcd, the unmodified kube-apiserver and the
// controllers that Services and Deployments need, in one process. With --pods it also stands in for scheduler and
// kubelet (see package pods).
//
//	testcluster [--dir DIR] [--port N] [--ephemeral] [--dual-stack] [--no-streaming-lists] [--pods] [--image PATTERN=BINARY]...
//	testcluster pods --kubeconfig FILE [--dir DIR] [--isolate] [--node-ip ADDRESS] [--image PATTERN=BINARY]...
//	testcluster kube-proxy FLAG...
//
// The first form prints "READY <url> <kubeconfig>" when the cluster is usable. The second form runs only the pods, for tests in which
// pods must outlive the API server, and prints "READY pods". The third form runs the unmodified kube-proxy, and is meant to be started
// in a node's network namespace. All forms exit when stdin is closed, or on SIGTERM.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/pflag"

	"headgate/test/programs/testcluster/pods"
)

func main() {
	// The test that reads this program's output may exit first. Ignore the broken pipe, so that the cleanup still runs.
	signal.Ignore(syscall.SIGPIPE)
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel(errStdinClosed)
	}()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "testcluster:", err)
		os.Exit(1)
	}
}

// errStdinClosed is the cancellation cause when the parent test has exited. It distinguishes that case from SIGTERM, after which the
// test may restart the cluster with the same data.
var errStdinClosed = errors.New("stdin closed")

func run(ctx context.Context, args []string) error {
	if len(args) > 0 && args[0] == "pods" {
		return runPods(ctx, args[1:])
	}
	if len(args) > 0 && args[0] == "kube-proxy" {
		return runKubeProxy(ctx, args[1:])
	}
	return runCluster(ctx, args)
}

// images holds the values of the repeatable --image flag in order. The first pattern that matches a container's image wins.
type images []pods.Image

func (i *images) String() string { return fmt.Sprint(*i) }
func (i *images) Type() string   { return "PATTERN=BINARY" }

func (i *images) Set(s string) error {
	image, err := pods.ParseImage(s)
	if err != nil {
		return err
	}
	*i = append(*i, image)
	return nil
}

func imageFlag(flags *pflag.FlagSet) *images {
	list := new(images)
	flags.Var(list, "image", "run pods of images matching PATTERN (path.Match) as BINARY; repeatable, first match wins")
	return list
}
