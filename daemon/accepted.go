package daemon

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"

	"headgate/config"
	"headgate/internal/statefile"
	"headgate/sync/assemble"
	"headgate/sync/nginx/nginxproc"
)

// The mode of the copy: the proxy's user reads it by the group of the folder, and cannot write it.
const acceptedMode = 0o640

// keepAccepted copies the configuration file, from which the daemon has loaded and accepted c. A daemon that somebody runs by hand
// with its own nginx keeps no copy: there, a mistake should end the command.
func (rl *reloader) keepAccepted(c config.Config) {
	if rl.env.config.Proxy.Mode != config.External && os.Getenv("NOTIFY_SOCKET") == "" {
		return
	}
	if err := rl.copyFile(c); err != nil {
		rl.env.log.Warn("cannot save a copy of the configuration: if the file is invalid at the next start, an older copy or none is used",
			"err", err)
	}
}

func (rl *reloader) copyFile(c config.Config) error {
	accepted := assemble.AcceptedFile(rl.env.config.StateDir)
	if rl.file == "" {
		return statefile.Remove(accepted)
	}
	text, err := os.ReadFile(rl.file)
	if err != nil {
		return err
	}
	// nginx has tested c for a while, and somebody may have edited the file in that time.
	if again, err := rl.load(); err != nil || len(c.Changes(again)) > 0 {
		return errors.New("the file has changed since it was loaded: run `headgate reload`")
	}
	return statefile.Write(accepted, text, acceptedMode)
}

// tryWithNginx returns a *nginxproc.ConfError if nginx refuses the settings of c, such as an unknown cipher.
func (ct *configTranslator) tryWithNginx(ctx context.Context, c config.Config) error {
	if refusal, is := errors.AsType[*nginxproc.ConfError](ct.trial(c).Try(ctx, nil)); is {
		return refusal
	}
	return nil
}

// fileVerdict remembers whether the configuration file on disk is refused, so that the status loads the file only after an edit.
type fileVerdict struct {
	mu      sync.Mutex // guards the rest
	judged  bool
	content []byte // that was judged; for a file that cannot be read, the error
	refused string
}

func (rl *reloader) fileContent() []byte {
	text, err := os.ReadFile(rl.file)
	if err != nil {
		return fmt.Append(nil, err)
	}
	return text
}

// refusedConfig says why the configuration file on disk is invalid; "" if it is valid. It finds a mistake without a reload, long
// before the next boot would.
func (rl *reloader) refusedConfig() string {
	rl.verdict.mu.Lock()
	defer rl.verdict.mu.Unlock()
	if rl.file == "" {
		return rl.verdict.refused
	}
	if content := rl.fileContent(); !rl.verdict.judged || !bytes.Equal(content, rl.verdict.content) {
		_, err := rl.loadNext()
		rl.storeVerdict(content, err)
	}
	return rl.verdict.refused
}

// noteVerdict records the result of a start or a reload, which also know whether nginx accepts the file. A nil refusal accepts it.
func (rl *reloader) noteVerdict(refusal error) {
	rl.verdict.mu.Lock()
	defer rl.verdict.mu.Unlock()
	rl.storeVerdict(rl.fileContent(), refusal)
}

// storeVerdict logs a verdict that has changed. The caller holds rl.verdict.mu.
func (rl *reloader) storeVerdict(content []byte, refusal error) {
	refused := config.Explain(refusal)
	switch refused {
	case rl.verdict.refused:
	case "":
		rl.env.log.Info("the configuration file is valid again", "file", rl.file)
	default:
		rl.env.log.Error("the configuration file is invalid: using the last accepted configuration", "err", refused)
	}
	rl.verdict.judged = true
	rl.verdict.content = content
	rl.verdict.refused = refused
}
