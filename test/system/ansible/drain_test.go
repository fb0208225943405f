package ansible

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"headgate/test/kit/viplab"
)

// startTwoHosts starts two edge hosts that share a virtual IP address (VIP), and returns an Ansible control node for them.
// The tests use them for the drain playbook, which moves a host's VIPs to another host before maintenance.
//
// Each host runs in its own network namespace. Ansible can still use a local connection, because headgate's commands reach the host's
// processes through Unix sockets.
func edgeOfTwo(t *testing.T) (*site, *viplab.Lab) {
	t.Helper()
	s := newSite(t, "edge1", "edge2")
	l := viplab.New(t, viplab.Config{Binary: binary, Proxy: viplab.Assemble(t, binary), Hosts: s.hosts, VIPs: viplab.Web("preemptDelay: 0s")})
	l.Start(t)
	files := map[string]string{}
	for _, h := range l.Hosts {
		files[h.Name] = configOf(t, h)
	}
	s.vars["test_files"] = files
	// In a delegated task, item is the host to which the task is delegated.
	s.vars["edge_config_file"] = "{{ test_files[item | default(inventory_hostname)] }}"
	s.vars["edge_vips"] = []string{"192.0.2.100"}
	s.vars["edge_kubeconfig"] = "not read here"
	s.vars["edge_wait_seconds"] = 20
	return s, l
}

// configFilePath returns the path of the host's headgate.yaml, which is the last argument of the host's running process.
func configOf(t *testing.T, h *viplab.Host) string {
	t.Helper()
	line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", h.PID()))
	if err != nil {
		t.Fatal(err)
	}
	words := strings.Split(strings.TrimRight(string(line), "\x00"), "\x00")
	return words[len(words)-1]
}

func TestDrainMovesTheAddressAndUndrainLetsItBack(t *testing.T) {
	s, l := edgeOfTwo(t)
	owner := l.Settled(t) // the host that holds the VIP
	r := s.play("headgate.edge.drain", "--limit", owner.Name)
	s.succeeds(r)
	if changed, _ := s.count(r, owner.Name); changed != "1" {
		t.Errorf("%s tasks changed, want 1\n%s", changed, r.text)
	}
	if now := l.Settled(t); now == owner {
		t.Fatalf("%s still owns the address", owner.Name)
	}
	r = s.play("headgate.edge.drain", "--limit", owner.Name)
	s.succeeds(r)
	if changed, _ := s.count(r, owner.Name); changed != "0" {
		t.Errorf("the second drain changed %s tasks, want 0", changed)
	}

	r = s.play("headgate.edge.drain", "--limit", owner.Name, "-e", "edge_drain_state=undrained")
	s.succeeds(r)
	if text, _ := owner.Command(t, "vip", "status", "-o", "json"); !strings.Contains(text, `"draining": false`) {
		t.Errorf("%s is still drained:\n%s", owner.Name, text)
	}
}

func TestDrainIsRefusedWhereNobodyElseServes(t *testing.T) {
	s, l := edgeOfTwo(t)
	owner := l.Settled(t)
	s.saysWhy(s.play("headgate.edge.drain"), "All hosts of the group would be drained")

	l.Other(owner).StopVIP(t)
	l.Settled(t)
	s.saysWhy(s.play("headgate.edge.drain", "--limit", owner.Name), "No other host is alive and ready")
	if text, _ := owner.Command(t, "vip", "status", "-o", "json"); !strings.Contains(text, `"draining": false`) {
		t.Errorf("%s was drained although the playbook failed:\n%s", owner.Name, text)
	}
}
