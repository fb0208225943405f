package vipd

import (
	"testing"

	"headgate/vip/heartbeat"
)

func TestOnlyAHostThatCannotBeBehindAPartitionIsForgotten(t *testing.T) {
	for name, c := range map[string]struct {
		verdict  heartbeat.Kind
		expected int
		want     bool
	}{
		"it sends heartbeats":             {verdict: heartbeat.Up, expected: 1, want: true},
		"it is silent and missing":        {verdict: heartbeat.Silent, expected: 2, want: true},
		"the group is complete":           {verdict: heartbeat.Silent, expected: 1},
		"it has announced that it leaves": {verdict: heartbeat.Left, expected: 2},
	} {
		hosts := []heartbeat.MemberStatus{{Host: "edge2", Verdict: c.verdict}, {Host: "edge3", Verdict: heartbeat.Up}}
		if got := mustMonitor("edge2", hosts, c.expected); got != c.want {
			t.Errorf("%s: monitored further: %t, want %t", name, got, c.want)
		}
	}
}
