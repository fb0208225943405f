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

// Compare reports what would change if the daemon served the given Kubernetes objects, and also returns the routing configuration
// built from them. Unlike the package-level Compare, it runs inside the daemon and reads the current state from memory.
func (s DaemonState) Compare(
	ctx context.Context, objects *snapshot.Snapshot, proxy *luapush.Client,
) (diffreport.Report, *compose.Result, error) {
	c := comparison{current: s.Summary, daemon: inProcessDaemon{Client: proxy, state: s.State}}
	return c.run(ctx, objects, time.Now())
}

type inProcessDaemon struct {
	*luapush.Client
	state luastate.State
}

func (i inProcessDaemon) Object(_ context.Context, objectName string) ([]byte, error) {
	return luastate.Redacted(selectObject(i.state, objectName)), nil
}
