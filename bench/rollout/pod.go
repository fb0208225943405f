package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// podIPVariable is the environment variable that the test cluster sets when it runs this program as a pod.
const podIPVariable = "POD_IP"

// runPod serves HTTP, responding with the pod's image name, and returns the exit code. On SIGTERM, it immediately stops accepting
// connections, but finishes the requests in flight.
func runPod() int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM) //nolint:forbidigo // this is the main function of a pod
	defer stop()
	image := os.Getenv("POD_IMAGE")
	server := &http.Server{
		Addr:              net.JoinHostPort(os.Getenv(podIPVariable), os.Getenv("POD_PORTS")), // these pods have only one port
		ReadHeaderTimeout: time.Minute,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = w.Write([]byte(image)) // This only fails if the client has disconnected.
		}),
	}
	shutdownErr := make(chan error, 1)
	go func() {
		<-ctx.Done()
		shutdownErr <- server.Shutdown(context.WithoutCancel(ctx))
	}()
	err := server.ListenAndServe()
	if errors.Is(err, http.ErrServerClosed) {
		err = <-shutdownErr
	}
	if err != nil {
		_, _ = fmt.Fprintln(os.Stderr, "pod:", err)
		return 1
	}
	return 0
}
