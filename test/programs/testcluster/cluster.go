package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"
	"golang.org/x/sync/errgroup"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"headgate/test/programs/testcluster/pods"
)

const (
	startTimeout = 2 * time.Minute // a loaded two-core machine has needed 9 s
	stopTimeout  = 3 * time.Second // open watches would delay a graceful shutdown by a minute
)

type clusterFlags struct {
	dir        string
	port       int
	ephemeral  bool
	dualStack  bool
	plainLists bool
	pods       bool
	images     *images
}

func parseClusterFlags(args []string) (clusterFlags, error) {
	var f clusterFlags
	flags := pflag.NewFlagSet("testcluster", pflag.ContinueOnError)
	flags.StringVar(&f.dir, "dir", "", "keep etcd data, keys and port in `DIR`, so that a later start resumes the same cluster (default: "+
		"a temporary folder, removed at the end)")
	flags.IntVar(&f.port, "port", 0, "API server `port` on 127.0.0.1; 0 takes the one last used in --dir, else a free one")
	flags.BoolVar(&f.ephemeral, "ephemeral", false, "remove --dir when stdin closes; SIGTERM keeps it")
	flags.BoolVar(&f.dualStack, "dual-stack", false, "give Services IPv6 addresses, too")
	flags.BoolVar(&f.plainLists, "no-streaming-lists", false, "refuse streaming lists, as Kubernetes does up to 1.31 and in 1.33")
	flags.BoolVar(&f.pods, "pods", false, "run pods of known images as local processes")
	f.images = imageFlag(flags)
	if err := flags.Parse(args); err != nil {
		if errors.Is(err, pflag.ErrHelp) {
			os.Exit(0)
		}
		return f, err
	}
	if flags.NArg() > 0 {
		return f, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	return f, nil
}

func (f clusterFlags) serviceRanges() string {
	if f.dualStack {
		return "10.96.0.0/16,fd00:96::/112"
	}
	return "10.96.0.0/16"
}

func runCluster(ctx context.Context, args []string) (err error) {
	flags, err := parseClusterFlags(args)
	if err != nil {
		return err
	}
	dir, cleanup, err := dataDir(flags)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cleanup(ctx)) }()

	listener, err := listen(dir, flags.port)
	if err != nil {
		return err
	}
	keys, err := loadOrCreatePKI(filepath.Join(dir, "pki"))
	if err != nil {
		return err
	}
	url := "https://" + listener.Addr().String()
	kubeconfig := filepath.Join(dir, "kubeconfig")
	if err := writeKubeconfig(kubeconfig, url, keys); err != nil {
		return err
	}
	etcd, err := startEtcd(filepath.Join(dir, "etcd"))
	if err != nil {
		return err
	}
	defer runWithTimeout(stopTimeout, etcd.Close)

	return serve(ctx, flags, listener, keys, serveConfig{
		dir: dir, url: url, kubeconfig: kubeconfig, etcd: "http://" + etcd.Clients[0].Addr().String(),
	})
}

type serveConfig struct{ dir, url, kubeconfig, etcd string }

// serve runs the API server, the controllers and optionally the pods until ctx is canceled. The pods stop first, and the API server last.
func serve(ctx context.Context, flags clusterFlags, listener net.Listener, keys pki, cfg serveConfig) error {
	apiCtx, stopAPI := context.WithCancel(context.WithoutCancel(ctx)) // outlives ctx, so that the API server stops last
	defer stopAPI()
	args := apiServerFlags(keys, cfg.etcd, flags.serviceRanges())
	if flags.plainLists {
		args = append(args, "--emulated-version=1.37", "--feature-gates=WatchList=false") // 1.38 has locked this gate.
	}
	server, err := newAPIServer(apiCtx, listener, args)
	if err != nil {
		return err
	}
	apiDone := make(chan error, 1) // buffered, because the reader may have stopped waiting
	go func() { apiDone <- server.Run(apiCtx) }()
	defer func() {
		stopAPI()
		runWithTimeout(stopTimeout, func() { <-apiDone })
	}()

	group, groupCtx := errgroup.WithContext(ctx)
	group.Go(func() error {
		select {
		case err := <-apiDone:
			apiDone <- err // put the result back for the deferred wait above
			return fmt.Errorf("API server ended: %w", err)
		case <-groupCtx.Done():
			return nil
		}
	})
	group.Go(func() error { return startControllersAndPods(groupCtx, group, flags, keys, cfg) })
	if err := group.Wait(); ctx.Err() == nil { // errors during a requested shutdown are ignored
		return err
	}
	return nil
}

// startControllersAndPods waits for the API server, and then starts the controllers and pods in group. When the cluster is usable, it
// prints the READY line that the parent process waits for.
func startControllersAndPods(ctx context.Context, group *errgroup.Group, flags clusterFlags, keys pki, cfg serveConfig) error {
	client, restConfig, err := adminClient(cfg.kubeconfig)
	if err != nil {
		return err
	}
	if err := waitReady(ctx, client); err != nil {
		return err
	}
	controllers, err := newControllers(ctx, restConfig, keys)
	if err != nil {
		return err
	}
	group.Go(func() error { return controllers.Run(ctx) })
	if flags.pods {
		group.Go(func() error { return pods.Run(ctx, podConfig(client, cfg.dir, *flags.images)) })
	}
	if err := controllers.WaitUsable(ctx); err != nil {
		return err
	}
	fmt.Println("READY", cfg.url, cfg.kubeconfig)
	return nil
}

func runPods(ctx context.Context, args []string) error {
	flags := pflag.NewFlagSet("testcluster pods", pflag.ContinueOnError)
	kubeconfig := flags.String("kubeconfig", "", "`FILE` with the cluster's admin credentials")
	dir := flags.String("dir", "", "keep pod logs below `DIR` (default: the kubeconfig's folder)")
	nodeIP := flags.String("node-ip", "", "the `ADDRESS` of the node (default: 10.244.255.254)")
	isolate := flags.Bool("isolate", false, "give each pod a network namespace and its volumes, and serve logs")
	knownImages := imageFlag(flags)
	if err := flags.Parse(args); err != nil {
		return err
	}
	if *dir == "" {
		*dir = filepath.Dir(*kubeconfig)
	}
	client, _, err := adminClient(*kubeconfig)
	if err != nil {
		return err
	}
	cfg := podConfig(client, *dir, *knownImages)
	cfg.NodeIP, cfg.Isolate = *nodeIP, *isolate
	cfg.Ready = func() { fmt.Println("READY pods") }
	return pods.Run(ctx, cfg)
}

func podConfig(client kubernetes.Interface, dir string, knownImages images) pods.Config {
	return pods.Config{Client: client, Images: knownImages, LogDir: filepath.Join(dir, "pods")}
}

// adminClient returns a client without a client-side rate limit. Otherwise the tests would measure client-go's default limit of 5
// requests per second instead of the cluster.
func adminClient(kubeconfig string) (kubernetes.Interface, *rest.Config, error) {
	cfg, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		return nil, nil, err
	}
	cfg.QPS = -1
	client, err := kubernetes.NewForConfig(cfg)
	return client, cfg, err
}

// dataDir returns the cluster's data directory, and a function for shutdown that removes the directory if it is temporary.
func dataDir(flags clusterFlags) (dir string, cleanup func(context.Context) error, err error) {
	if flags.dir == "" {
		dir, err = os.MkdirTemp("", "testcluster-")
		return dir, func(context.Context) error { return os.RemoveAll(dir) }, err
	}
	if dir, err = filepath.Abs(flags.dir); err != nil {
		return "", nil, err
	}
	cleanup = func(ctx context.Context) error {
		if flags.ephemeral && errors.Is(context.Cause(ctx), errStdinClosed) {
			return os.RemoveAll(dir)
		}
		return nil
	}
	return dir, cleanup, os.MkdirAll(dir, 0o755)
}

// listen opens the API server's socket. It is opened long before the API server starts, so that no other process can take the port in the
// meantime. With port 0, it reuses the port that an earlier start has saved in dir, or else takes a free one.
func listen(dir string, port int) (net.Listener, error) {
	portFile := filepath.Join(dir, "port")
	if port == 0 {
		if b, err := os.ReadFile(portFile); err == nil {
			if port, err = strconv.Atoi(strings.TrimSpace(string(b))); err != nil {
				return nil, fmt.Errorf("read %s: %w", portFile, err)
			}
		}
	}
	l, err := net.Listen("tcp4", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	if err != nil {
		return nil, err
	}
	port = l.Addr().(*net.TCPAddr).Port
	return l, os.WriteFile(portFile, []byte(strconv.Itoa(port)+"\n"), 0o644)
}

// runWithTimeout calls f and waits until it returns or the timeout expires. After a timeout, f keeps running in the background.
func runWithTimeout(timeout time.Duration, f func()) {
	done := make(chan struct{})
	go func() { f(); close(done) }()
	select {
	case <-done:
	case <-time.After(timeout):
	}
}
