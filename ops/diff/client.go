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

// FetchApplied asks the daemon, whose admin socket is in runtimeDir, for a summary of the state that it has applied to nginx.
func FetchApplied(ctx context.Context, runtimeDir string) (Applied, error) {
	applied := Applied{PreviewSettings: remotePreview(runtimeDir)}
	const summaryOnly = ""
	body, err := admin.FetchApplied(ctx, runtimeDir, summaryOnly)
	if err != nil {
		return applied, err
	}
	if err := json.Unmarshal(body, &applied); err != nil {
		return applied, fmt.Errorf("decode the daemon's answer: %w", err)
	}
	return applied, nil
}

// CompareRunning reports what would change if the daemon on this host served the manifest folders in cfg. version is the version of
// this binary. If the daemon's version differs, the report warns that some differences may be due to that.
func CompareRunning(ctx context.Context, applied Applied, cfg config.Config, version string) (diffreport.Report, error) {
	control := luapush.New(luapush.Config{Socket: assemble.PathsOf(cfg).ControlSocket})
	defer control.Close()
	report, err := Compare(ctx, applied, cfg.Manifests, daemonClient{control, cfg.RuntimeDir}, time.Now())
	if err == nil && applied.Version != version {
		report.Notes = append(report.Notes, fmt.Sprintf("the daemon is version %s, this binary is %s: "+
			"the output also includes differences between these versions",
			applied.Version, version))
	}
	return report, err
}

type daemonClient struct {
	*luapush.Client
	runtimeDir string
}

func (c daemonClient) Object(ctx context.Context, objectName string) ([]byte, error) {
	return admin.FetchApplied(ctx, c.runtimeDir, objectName)
}
