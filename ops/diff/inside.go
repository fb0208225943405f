package diff

import (
	"context"
	"time"

	"headgate/api/diffreport"
	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/snapshot"
	"headgate/sync/nginx/luapush"
)

// Compare is like the function Compare, for use inside the daemon. It also returns the build.
func (m Moment) Compare(ctx context.Context, objects *snapshot.Snapshot, proxy *luapush.Client) (diffreport.Report, *compose.Result, error) {
	return compareObjects(ctx, m.Answer, objects, inside{proxy, m.State}, time.Now())
}

// inside is the Daemon as it sees itself.
type inside struct {
	*luapush.Client
	state luastate.State
}

// Object implements Daemon.
func (i inside) Object(_ context.Context, pointer string) ([]byte, error) {
	return luastate.Redacted(only(i.state, pointer)), nil
}
