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

// Compare reports what would change if the daemon served the given objects, and also returns the result of building them. Unlike the
// package-level Compare, it runs inside the daemon and reads the current state from memory.
func (m Moment) Compare(ctx context.Context, objects *snapshot.Snapshot, proxy *luapush.Client) (diffreport.Report, *compose.Result, error) {
	return compareObjects(ctx, m.Answer, objects, inside{proxy, m.State}, time.Now())
}

// inProcessDaemon implements Daemon inside the daemon's own process. It looks objects up in state, and uses the embedded client to
// have nginx check regular expressions.
type inside struct {
	*luapush.Client
	state luastate.State
}

// Object implements Daemon.
func (i inside) Object(_ context.Context, pointer string) ([]byte, error) {
	return luastate.Redacted(only(i.state, pointer)), nil
}
