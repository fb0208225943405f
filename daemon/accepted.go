package daemon

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"headgate/config"
	"headgate/internal/statefile"
	"headgate/sync/assemble"
	"headgate/sync/nginx/nginxproc"
)

// This file protects the daemon against a bad edit of headgate.yaml in two ways. It saves a copy of the last accepted version, from which
// the daemon can still start. It also reports in the status whether the version on disk is valid.

// acceptedMode is the file mode of the saved copy. nginx's user can read the copy through the directory's group, but cannot write it.
const acceptedMode = 0o640

// A daemon that is started by hand and manages its own nginx saves no copy. Such a daemon should exit on a mistake instead of falling back.
func (rl *reloader) saveAcceptedConfig(accepted config.Config) {
	// systemd sets NOTIFY_SOCKET if it has started the daemon.
	managesNginx := rl.env.config.Proxy.Mode != config.External
	startedByHand := os.Getenv("NOTIFY_SOCKET") == ""
	if managesNginx && startedByHand {
		return
	}
	if err := rl.copyConfigFile(accepted); err != nil {
		rl.env.savers.acceptedConfig.OnFailure(err)
	}
}

// copyConfigFile fails if the original is unreadable or has changed, which no retry would cure.
func (rl *reloader) copyConfigFile(accepted config.Config) error {
	copyPath := assemble.AcceptedConfigFile(rl.env.config.StateDir)
	if rl.file == "" { // The daemon runs without a configuration file, so an earlier copy is obsolete.
		rl.env.savers.acceptedConfig.WriteNow(func() error { return statefile.Remove(copyPath) })
		return nil
	}
	text, err := os.ReadFile(rl.file)
	if err != nil {
		return err
	}
	// Testing the configuration with nginx took a while, and someone may have edited the file meanwhile. Save the file only if it still holds
	// the accepted configuration.
	if onDisk, err := rl.load(); err != nil || len(accepted.Changes(onDisk)) > 0 {
		return errors.New("the file has changed since it was loaded: run `headgate reload`")
	}
	rl.env.savers.acceptedConfig.WriteNow(func() error { return statefile.Write(copyPath, text, acceptedMode) })
	return nil
}

// testWithNginx returns only a *nginxproc.ConfError, because other errors say nothing about the settings.
func (ct *configTranslator) testWithNginx(ctx context.Context, c config.Config) error {
	// The validator normally tests the files that nginx.conf includes. Given no files (nil), it tests an nginx.conf that has only the
	// settings of c, and no routes.
	err := ct.newIncludeValidator(c).Validate(ctx, nil)
	if confErr, ok := errors.AsType[*nginxproc.ConfError](err); ok {
		return confErr
	}
	return nil
}

// fileValidation caches whether headgate.yaml on disk is valid, so that status requests only parse it again after an edit.
type fileValidation struct {
	mu      sync.Mutex // guards the fields below
	checked bool
	content []byte // the validated content, or the error message if the file was unreadable
	errText string // why the file is invalid, or ""
	// onlyReloadFailed is set if the file is valid by itself, but the running proxy has refused the change.
	onlyReloadFailed bool
	missingPolicies  []string // the EdgePolicies whose absence has caused that refusal, as namespace/name
}

// The result only serves to detect changes, and a file that becomes unreadable must count as changed too.
func (rl *reloader) fileContentOrError() []byte {
	text, err := os.ReadFile(rl.file)
	if err != nil {
		return fmt.Append(nil, err)
	}
	return text
}

// configFileError needs no reload, so the status shows a bad edit long before the next reboot would reveal it.
func (rl *reloader) configFileError() (errText string, onlyReloadFailed bool) {
	rl.validation.mu.Lock()
	defer rl.validation.mu.Unlock()
	if rl.file == "" {
		return rl.validation.errText, rl.validation.onlyReloadFailed
	}
	content := rl.fileContentOrError()
	isCached := rl.validation.checked && bytes.Equal(content, rl.validation.content)
	if !isCached {
		_, err := rl.loadNext()
		rl.recordValidationLocked(content, err)
	}
	// The reload is not repeated automatically, because it would also publish include files that were edited in the meantime.
	if missing := rl.validation.missingPolicies; len(missing) > 0 && rl.policiesExist(missing) {
		return "policies: EdgePolicy " + strings.Join(missing, " and ") +
			" was missing, and exists now. The routes stay open without it until you run 'headgate reload' again", true
	}
	return rl.validation.errText, rl.validation.onlyReloadFailed
}

func (rl *reloader) policiesExist(names []string) bool {
	missing := slices.Clone(names)
	for _, policy := range rl.syncer.newestObjects().EdgePolicies {
		missing = slices.DeleteFunc(missing, func(name string) bool { return name == policy.Key.String() })
	}
	return len(missing) == 0
}

func (rl *reloader) recordRefusedReload(refusal error, missingPolicies ...string) {
	rl.validation.mu.Lock()
	defer rl.validation.mu.Unlock()
	rl.storeValidationLocked(rl.fileContentOrError(), config.Explain(refusal))
	rl.validation.onlyReloadFailed = true
	rl.validation.missingPolicies = missingPolicies
}

func (rl *reloader) recordValidation(validationErr error) {
	rl.validation.mu.Lock()
	defer rl.validation.mu.Unlock()
	rl.recordValidationLocked(rl.fileContentOrError(), validationErr)
}

// The caller must hold the cache's mutex.
func (rl *reloader) recordValidationLocked(content []byte, validationErr error) {
	errText := config.Explain(validationErr)
	switch errText {
	case rl.validation.errText:
	case "":
		rl.env.log.Info("the configuration file is valid again", "file", rl.file)
	default:
		rl.env.log.Error("the configuration file is invalid: using the last good configuration", "err", errText)
	}
	rl.storeValidationLocked(content, errText)
}

func (rl *reloader) storeValidationLocked(content []byte, errText string) {
	rl.validation.checked = true
	rl.validation.content = content
	rl.validation.errText = errText
	rl.validation.onlyReloadFailed = false
	rl.validation.missingPolicies = nil
}
