package served

import (
	"testing"
	"time"

	"headgate/vip/grade"
)

// hostServing returns a host whose state was last known to be current at asOf. Different times give different digests.
func hostServing(asOf time.Duration, faults ...grade.Fact) *Host {
	assessment := grade.Healthy()
	for _, fault := range faults {
		assessment = assessment.With(fault, "")
	}
	state := Summary{Scope: 1, Cluster: 1, Digest: uint32(asOf.Seconds()), AsOf: asOf, Routes: 20}
	return &Host{Grade: assessment, Level: assessment.Grade.Level(), State: state}
}

func TestANewerStateJustifiesAMoveOnlyFromAStaleHost(t *testing.T) {
	const older, newer = time.Minute, 2 * time.Minute
	for name, c := range map[string]struct {
		own, other *Host
		want       Verdict
	}{
		"both serve the same state":          {hostServing(newer), hostServing(newer), Equal},
		"a current host may catch up":        {hostServing(older), hostServing(newer), Preferred},
		"an impaired host may catch up":      {hostServing(older, grade.DiskUnwritable), hostServing(newer), Preferred},
		"a stale host is behind":             {hostServing(older, grade.SourceUnreadable), hostServing(newer), Better},
		"a stale host has missed nothing":    {hostServing(newer, grade.SourceUnreadable), hostServing(newer), Steadier},
		"a stale host is ahead":              {hostServing(newer, grade.SourceUnreadable), hostServing(older), Worse},
		"the other is ahead but lacks files": {hostServing(older, grade.SourceUnreadable), hostServing(newer, grade.FilesMissing), Unrelated},
		"this host is ahead but lacks files": {hostServing(newer, grade.FilesMissing), hostServing(older), Unrelated},
		"both lack files":                    {hostServing(older, grade.FilesMissing), hostServing(newer, grade.FilesMissing), Better},
	} {
		t.Run(name, func(t *testing.T) {
			if got := Compare(c.own, c.other); got != c.want {
				t.Errorf("got the verdict %d, want %d", got, c.want)
			}
		})
	}
}
