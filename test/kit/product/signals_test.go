package product

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/needs"
)

func TestSlowWorkerIsNotKilledAtTheEndOfATest(t *testing.T) {
	t.Parallel()
	needs.OrSkip(t, needs.Programs(Proxy()))
	dir := PublicDir(t)
	conf := filepath.Join(dir, "nginx.conf")
	write(t, conf, "daemon off; pid nginx.pid; error_log error.log notice; events {}")
	master := exec.Command(Proxy(), "-p", dir, "-c", conf, "-e", filepath.Join(dir, "error.log"))
	_, stop := RunUntilStopped(t, (*exec.Cmd).Start, master, dir)
	AwaitText(t, "start worker process ", func() string { return ErrorLogs(dir) })

	const longerThanTheMasterWaits = 4 * time.Second
	time.AfterFunc(longerThanTheMasterWaits, Suspend(t, Children(t, master.Process.Pid)[0]))
	stop()
	if log := ErrorLogs(dir); !strings.Contains(log, "exited with code 0") {
		t.Errorf("the worker has not exited by itself:\n%s", log)
	}
}
