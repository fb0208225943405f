package admin

import (
	"strings"
	"testing"

	"headgate/internal/health"
)

func TestWaitsAndFailingWatchesAreNamedButMoveNoVIP(t *testing.T) {
	for want, c := range map[string]struct {
		source Source
		code   health.Code
	}{
		"send Secret shop/users": {Source{Healthy: true, WaitsFor: []string{"Secret shop/users"}}, health.SourceNotSynced},
		"watch secrets":          {Source{Healthy: true, Synced: true, FailingWatches: []string{"secrets"}}, health.SourceUnreadable},
	} {
		list := Status{Source: c.source}.sourceConditions()
		if len(list) != 1 || list[0].Code != c.code || !strings.Contains(list[0].Message, want) || list[0].GradeFact != "" {
			t.Errorf("got %+v, want %s with %q that does not lower the grade", list, c.code, want)
		}
	}
}
