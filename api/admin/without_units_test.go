package admin

import (
	"strings"
	"testing"

	"headgate/internal/health"
)

func TestADaemonWithoutUnitsAdvisesNoUnitOfItsHost(t *testing.T) {
	s := Status{StartedByHand: true, VIPProcess: &Process{Error: "gone"}, StreamProcess: &Process{Error: "gone"}}
	for _, kind := range health.Catalog() {
		s.Conditions = append(s.Conditions, health.New(kind.Code, "a fault").About("a subject"))
	}
	for _, c := range s.AllConditions() {
		advice := c.Message + c.Remedy
		namesUnit := strings.Contains(advice, "systemctl") || strings.Contains(advice, "journalctl")
		if namesUnit && !strings.Contains(c.Remedy, "# on ") {
			t.Errorf("%s: %s: %s", c.Code, c.Message, c.Remedy)
		}
	}
}

func TestOnlyADaemonWithoutUnitsLeavesRoutesToTheUser(t *testing.T) {
	for byHand, want := range map[bool]string{true: "headgate reach", false: "systemctl restart headgate-vip"} {
		s := healthyStatus()
		s.StartedByHand = byHand
		s.VIPProcess = &Process{Error: "it is not running", OnlyRoutesAreMissing: true}
		if got := s.AllConditions().Degrading(); len(got) != 1 || got[0].Remedy != want {
			t.Errorf("started by hand %t: got %+v, want the remedy %q", byHand, got, want)
		}
	}
}
