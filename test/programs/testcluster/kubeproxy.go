package main

import (
	"context"

	"k8s.io/kubernetes/cmd/kube-proxy/app"
)

// runKubeProxy implements `testcluster kube-proxy`, which runs the unmodified kube-proxy with the given flags. kube-proxy cannot be
// stopped through a context. When ctx is canceled, the function therefore just returns, and kube-proxy ends with the process.
func runKubeProxy(ctx context.Context, args []string) error {
	command := app.NewProxyCommand()
	command.SetArgs(args)
	done := make(chan error, 1) // buffered, because nobody reads the result after cancellation
	go func() { done <- command.Execute() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return nil
	}
}
