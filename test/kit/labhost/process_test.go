package labhost

import (
	"syscall"
	"testing"

	"headgate/test/kit/netns"
)

func TestTheCleanupSparesAProcessThatHasReusedAPID(t *testing.T) {
	h := New(t, "host")
	stranger := h.Run(t, "stranger", "sleep", "600")
	t.Run("an ended process had the same PID", func(t *testing.T) {
		p := h.Run(t, "short", "true")
		p.Wait(t)
		p.cmd.Process.Pid = stranger.PID()
	})
	if err := stranger.Stop(syscall.SIGTERM); err != nil || !stranger.EndedBy(syscall.SIGTERM) {
		t.Errorf("the cleanup has killed another process: %v", err)
	}
}

func TestTheCleanupKillsTheChildrenOfAnEndedProcess(t *testing.T) {
	h := New(t, "host")
	var children []int
	t.Run("the parent is killed", func(t *testing.T) {
		p := h.Run(t, "parent", "sh", "-c", "sleep 600 & wait")
		netns.Eventually(t, waitTimeout, "the child runs", func() bool { children = Children(p.PID()); return len(children) > 0 })
		if err := p.Stop(syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
	})
	for _, child := range children {
		netns.Eventually(t, waitTimeout, "the child ends", func() bool { return Ended(child) })
	}
}
