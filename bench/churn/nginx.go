package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"headgate/bench/cluster"
	"headgate/bench/stage"
)

// nginx is the baseline that headgate is compared with: a plain nginx with a server block and an upstream block for each Service.
// It has to reload to apply endpoint changes.
type nginx struct {
	testbed           *testbed // the state of the whole benchmark, shared with headgate's phases
	configFile        string
	process           *stage.Process
	mainEndpointCount int    // current number of endpoints of the main Service, which grows and shrinks
	swapped           []bool // for each other Service, whether it uses its second set of endpoints
}

// nginxHead is the start of nginx.conf, up to the blocks of the Services. Its format arguments are the number of workers and the listen
// address.
const nginxHead = `daemon off;
user root;
worker_processes %d;
pid nginx.pid;
error_log stderr crit;
events { worker_connections 16384; multi_accept on; }
http {
    access_log off;
    keepalive_requests 1000;
    server_names_hash_max_size 65536;
    server_names_hash_bucket_size 128;
    proxy_http_version 1.1;
    proxy_set_header Host $http_host;
    proxy_set_header Connection "";
    proxy_buffering off;
    proxy_next_upstream error timeout;
    proxy_next_upstream_tries 3;
    server {
        listen %s default_server backlog=4096;
        return 404;
    }
`

func startNginx(ctx context.Context, s *stage.Stage, b *testbed) (*nginx, error) {
	dir, err := s.Folder("nginx")
	if err != nil {
		return nil, err
	}
	n := &nginx{
		testbed: b, configFile: filepath.Join(dir, "nginx.conf"),
		mainEndpointCount: maxEndpoints, swapped: make([]bool, b.opts.backgroundServices),
	}
	if err := n.writeConfig(); err != nil {
		return nil, err
	}
	command := []string{"nginx", "-p", dir, "-c", n.configFile, "-e", "stderr"}
	n.process, err = s.Start(ctx, "nginx", nil, command...) // nil: there are no detached processes to clean up
	if err != nil {
		return nil, err
	}
	return n, n.process.Await(ctx, 30*time.Second, stage.Listens(nginxAddress))
}

func (n *nginx) writeConfig() error {
	var b strings.Builder
	fmt.Fprintf(&b, nginxHead, runtime.NumCPU(), nginxAddress)
	n.writeService(&b, mainService, mainEndpoints(n.mainEndpointCount))
	for i := range n.swapped {
		// endpointsOf reads testbed.swapped[i] to choose the Service's set of endpoints. That flag tracks the changes made for headgate, so
		// overwrite it with nginx's own flag for the duration of the call.
		saved := n.testbed.swapped[i]
		n.testbed.swapped[i] = n.swapped[i]
		n.writeService(&b, serviceName(i), n.testbed.endpointsOf(i))
		n.testbed.swapped[i] = saved
	}
	b.WriteString("}\n")
	if err := os.WriteFile(n.configFile, []byte(b.String()), 0o600); err != nil {
		return fmt.Errorf("write nginx.conf: %w", err)
	}
	return nil
}

func (n *nginx) writeService(b *strings.Builder, name string, peers []string) {
	fmt.Fprintf(b, "    upstream %s {\n        keepalive 320;\n", name)
	for _, p := range peers {
		fmt.Fprintf(b, "        server %s:%d;\n", p, cluster.BackendPort)
	}
	fmt.Fprintf(b,
		"    }\n    server {\n        listen %s;\n        server_name %s.test;\n        location / { proxy_pass http://%s; }\n    }\n",
		nginxAddress, name, name)
}

// applyChange makes the same kind of change that headgate gets through the API server. Reloading for each of the 20 changes per second
// would pile up about a hundred old workers. So a swap of a random Service's endpoints is only recorded. The other kind of change,
// the resize of the main Service, happens once per second. It reloads nginx, which also applies the recorded swaps.
func (n *nginx) applyChange(_ context.Context, kind change) error {
	if kind == swapEndpoints {
		i := n.testbed.random.IntN(n.testbed.opts.backgroundServices)
		n.swapped[i] = !n.swapped[i]
		return nil
	}
	n.mainEndpointCount = minEndpoints + maxEndpoints - n.mainEndpointCount // toggle between the two sizes
	if err := n.writeConfig(); err != nil {
		return err
	}
	if err := syscall.Kill(n.process.PID(), syscall.SIGHUP); err != nil {
		return fmt.Errorf("reload nginx: %w", err)
	}
	return nil
}
