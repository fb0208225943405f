package nginx_test

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

func TestLinesThatAFullDiskLosesAreCounted_Integration(t *testing.T) {
	t.Parallel()
	needs.OrSkip(t, needs.Root())
	disk := product.PublicDir(t)
	product.Must(t, syscall.Mount("logs", disk, "tmpfs", 0, "size=1m,mode=777"))
	t.Cleanup(func() { _ = syscall.Unmount(disk, syscall.MNT_DETACH) })
	p, healthy := startProxyWithHosts(t, defaultSettings(), newHost("a.test", newRoute(model.PathPrefix, "/", "d/a/80")))
	p.model.Upstreams = sorted.Of(newUpstream("d/a/80", healthy))
	p.push()
	p.layout.AccessLog = disk + "/access.log"
	old := p.workerPIDs()
	p.reload()
	p.awaitWorkersExit(old)

	awaitQueues := func(want int) {
		p.eventually(fmt.Sprint("each worker has ", want, " log queues"), func() error {
			for _, pid := range p.workerPIDs() {
				if hasLogQueue(pid) != (want > 0) {
					return fmt.Errorf("worker %d has not", pid)
				}
			}
			return nil
		})
	}
	const requests = 30
	send := func(path string) {
		for range requests {
			if got := p.get("a.test", path); got.Status != http.StatusOK {
				t.Fatalf("status %d for %s", got.Status, path)
			}
		}
	}
	awaitLogged := func(path string, wantDropped float64) {
		p.eventually("the lines of "+path+" are logged", func() error {
			logged := strings.Count(product.Read(t, p.layout.AccessLog), path)
			dropped := valuesByLabels(p.metrics()["headgate_proxy_log_lines_dropped_total"])["log=access"]
			if logged != requests || dropped != wantDropped {
				return fmt.Errorf("%d lines are logged, and %v are dropped", logged, dropped)
			}
			return nil
		})
	}

	t.Log("a disk that is only low loses nothing, even when the log is rotated")
	awaitQueues(1)
	send("/low")
	awaitLogged("/low", 0)
	product.Must(t, os.Rename(p.layout.AccessLog, disk+"/access.log.1"))
	product.Must(t, p.cmd.Process.Signal(syscall.SIGUSR1))
	p.eventually("the workers have closed the old log", func() error {
		for _, pid := range p.workerPIDs() {
			if hasOpenFile(pid, "access.log.1") {
				return fmt.Errorf("worker %d has not", pid)
			}
		}
		return nil
	})
	awaitQueues(1)

	t.Log("the disk is full")
	if err := os.WriteFile(disk+"/filler", make([]byte, 1<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("fill the disk: %v", err)
	}
	send("/lost")
	p.eventually("each lost line is counted", func() error {
		if dropped := valuesByLabels(p.metrics()["headgate_proxy_log_lines_dropped_total"])["log=access"]; dropped != requests {
			return fmt.Errorf("%v lines are counted", dropped)
		}
		return nil
	})

	t.Log("with enough space, nginx writes to the file itself again")
	product.Must(t, syscall.Mount("", disk, "", syscall.MS_REMOUNT, "size=64m"))
	awaitQueues(0)
	send("/again")
	awaitLogged("/again", requests)
}

func hasLogQueue(pid int) bool { return hasOpenFile(pid, "memfd:headgate-log") }

func hasOpenFile(pid int, name string) bool {
	folder := fmt.Sprintf("/proc/%d/fd/", pid)
	descriptors, _ := os.ReadDir(folder)
	for _, fd := range descriptors {
		if target, _ := os.Readlink(folder + fd.Name()); strings.Contains(target, name) {
			return true
		}
	}
	return false
}
