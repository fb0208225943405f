package diff

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"headgate/api/admin"
	"headgate/api/diffreport"
	"headgate/config"
	"headgate/sync/assemble"
	"headgate/sync/nginx/luapush"
)

// FetchApplied requests the applied state from the daemon whose admin socket is in runtimeDir.
func Ask(ctx context.Context, runtimeDir string) (Answer, error) {
	answer := Answer{Foresee: foreseeBy(runtimeDir)}
	body, err := admin.AskApplied(ctx, runtimeDir, "")
	if err != nil {
		return answer, err
	}
	if err := json.Unmarshal(body, &answer); err != nil {
		return answer, fmt.Errorf("decode the daemon's answer: %w", err)
	}
	return answer, nil
}

// CompareRunning reports what would change if the daemon on this host served the manifest folders in cfg. version is the version of
// this binary. If the daemon's version differs, the report warns that some differences may be due to that.
func CompareRunning(ctx context.Context, a Answer, c config.Config, version string) (diffreport.Report, error) {
	control := luapush.New(luapush.Config{Socket: assemble.PathsOf(c).ControlSocket})
	defer control.Close()
	report, err := Compare(ctx, a, c.Manifests, running{control, c.RuntimeDir}, time.Now())
	if err == nil && a.Version != version {
		report.Notes = append(report.Notes, fmt.Sprintf("the daemon is version %s, this binary is %s: what differs between them is shown, too", a.Version, version))
	}
	return report, err
}

// daemonClient implements Daemon from another process. It fetches objects through the daemon's admin socket, and checks regular
// expressions through nginx's control socket.
type running struct {
	*luapush.Client
	runtimeDir string
}

// Object implements Daemon.
func (r running) Object(ctx context.Context, pointer string) ([]byte, error) {
	return admin.AskApplied(ctx, r.runtimeDir, pointer)
}
