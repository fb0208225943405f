package main

import (
	"context"

	"k8s.io/kubernetes/cmd/kube-proxy/app"
)

// runKubeProxy runs the upstream kube-proxy with its own flags. It ignores its context, so it is left to end with the process.
func runKubeProxy(ctx context.Context, args []string) error {
	command := app.NewProxyCommand()
	command.SetArgs(args)
	done := make(chan error, 1) // one result, which nobody may read
	go func() { done <- command.Execute() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return nil
	}
}
