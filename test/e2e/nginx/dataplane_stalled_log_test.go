package nginx_test

import (
	"bufio"
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/product"
	"headgate/test/kit/testlog"
)

// TestAStalledLogBlocksNoRequest sends each log into a pipe that nobody reads, as happens when journald or a log shipper hangs.
func TestAStalledLogBlocksNoRequest(t *testing.T) {
	t.Parallel()
	for _, log := range []string{"error", "access"} {
		t.Run(log, func(t *testing.T) {
			t.Parallel()
			// Requests for /dead go to a port on which nothing listens. All other requests go to a healthy backend.
			p, healthy := startProxyWithHosts(t, defaultSettings(),
				newHost("a.test", newRoute(model.PathPrefix, "/dead", "d/dead/80"), newRoute(model.PathPrefix, "/", "d/a/80")))
			p.model.Upstreams = sorted.Of(newUpstream("d/a/80", healthy), externalUpstream("d/dead/80", freeAddress(t)))
			p.push()
			path := p.dir + "/pipe"
			product.Must(t, syscall.Mkfifo(path, 0o600))
			pipe, err := os.OpenFile(path, os.O_RDWR, 0) // a read-only open would block until the pipe has a writer
			product.Must(t, err)
			defer pipe.Close()
			if log == "error" {
				p.layout.ErrorLog = path // nginx makes it the standard error of all its processes
			} else {
				p.layout.AccessLog = path
			}
			reload := func() {
				old := p.workerPIDs()
				p.reload()
				p.awaitWorkersExit(old)
			}
			reload()

			// Failing requests with long paths write to both logs, and soon fill the pipe.
			p.eventually("lines are dropped and counted", func() error {
				for range 100 {
					p.get("a.test", "/dead/"+strings.Repeat("x", 3000))
				}
				if valuesByLabels(p.metrics()["headgate_proxy_log_lines_dropped_total"])["log="+log] == 0 {
					return fmt.Errorf("the %s log has dropped nothing", log)
				}
				return nil
			})
			for range 20 {
				if got := p.get("a.test", "/"); got.Status != http.StatusOK {
					t.Fatalf("status %d while the log is stalled", got.Status)
				}
			}

			// Start reading the pipe. Logging must resume, and keep working after the logs are reopened and after a reload.
			var received testlog.Buffer
			go func() {
				for lines := bufio.NewScanner(pipe); lines.Scan(); {
					if strings.Contains(lines.Text(), "/dead/after") {
						fmt.Fprintln(&received, lines.Text())
					}
				}
			}()
			awaitLine := func(path string) {
				product.AwaitText(t, path, func() string {
					p.get("a.test", path)
					return received.String()
				})
			}
			awaitLine("/dead/after-the-stall")
			product.Must(t, p.cmd.Process.Signal(syscall.SIGUSR1))
			awaitLine("/dead/after-reopening")
			reload() // fails if the old workers do not exit
			awaitLine("/dead/after-a-reload")
		})
	}
}
