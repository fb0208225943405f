package includes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/sync/nginx/nginxproc"
)

// Trial is a configuration that the files are tried in.
type Trial struct {
	// Dir holds the folders of the contexts.
	Dir    string
	Model  *model.Model
	Layout nginxconf.Layout
	// Test is Proxy.Test.
	Test func(context.Context, nginxproc.Conf) error
}

// Accept reads the folders, and returns the files that nginx accepts together. A file that is refused keeps its version in last.
// Each refusal names the file, and the line where that is known.
func (t Trial) Accept(ctx context.Context, last Set) (accepted Set, refused []string) {
	wanted, refused := read(t.Dir, last)
	if len(wanted) == 0 || t.try(ctx, wanted) == nil {
		return wanted, refused
	}
	accepted = last
	if err := t.try(ctx, last); err != nil {
		if len(last) == 0 || t.try(ctx, nil) != nil {
			// No file is at fault, so none is judged. Those that are kept may restrict access.
			return last, append(refused, fmt.Sprintf("%s: the files cannot be tested: %v", t.Dir, err))
		}
		accepted = nil // as after a module was removed
	}
	// One change may need another, so those that fail are tried again as long as any succeeds.
	for waiting := changes(accepted, wanted); ; {
		var failed Set
		var reasons []string
		for _, file := range waiting {
			next := accepted.with(file)
			if err := t.try(ctx, next); err != nil {
				failed, reasons = append(failed, file), append(reasons, t.reason(file, next, err))
			} else {
				accepted = next
			}
		}
		if len(failed) == len(waiting) {
			return accepted, append(refused, reasons...)
		}
		waiting = failed
	}
}

func (t Trial) try(ctx context.Context, files Set) error {
	t.Layout.Includes = files
	rendered, err := nginxconf.Render(t.Model, t.Layout)
	if err != nil {
		return err
	}
	conf := nginxproc.Conf{Text: rendered.Text}
	for _, f := range rendered.Files {
		conf.Files = append(conf.Files, nginxproc.File{Path: f.Path, Content: f.Content})
	}
	return t.Test(ctx, conf)
}

// changes lists the files that differ. Those that are gone have no Hash.
func changes(from, to Set) (changed Set) {
	for _, file := range to {
		if !slices.ContainsFunc(from, func(i nginxconf.Include) bool { return i.Copy() == file.Copy() }) {
			changed = append(changed, file)
		}
	}
	for _, file := range from {
		if _, stays := slices.BinarySearchFunc(to, file, compare); !stays {
			changed = append(changed, nginxconf.Include{Context: file.Context, Name: file.Name})
		}
	}
	return changed
}

var (
	inFile          = regexp.MustCompile(` in /.*/([^/]+):(\d+)$`)
	unknownVariable = regexp.MustCompile(`^unknown "(\w+)" variable`)
)

// reason says why nginx refused the files after a change to one of them, in terms of the administrator's files.
func (t Trial) reason(changed nginxconf.Include, files Set, err error) string {
	path := pathOf(t.Dir, changed)
	if changed.Hash == "" {
		path += " stays although it was removed"
	}
	refusal, is := errors.AsType[*nginxproc.ConfError](err)
	if !is {
		return fmt.Sprintf("%s: %v", path, err)
	}
	message := refusal.Message
	if at := inFile.FindStringSubmatch(message); at != nil {
		for _, file := range files {
			if file.Copy() != at[1] {
				continue
			}
			if compare(file, changed) != 0 {
				path += ": " + pathOf(t.Dir, file)
			}
			return fmt.Sprintf("%s: line %s: %s%s", path, at[2], message[:len(message)-len(at[0])], advice(file, message))
		}
	}
	if variable := unknownVariable.FindStringSubmatch(message); variable != nil { // nginx names no line
		if at := regexp.MustCompile(`\$\{?` + variable[1] + `\b`).FindIndex(changed.Text); at != nil {
			return fmt.Sprintf("%s: line %d: %s", path, 1+bytes.Count(changed.Text[:at[0]], []byte("\n")), message)
		}
	}
	return path + ": " + message
}

func advice(file nginxconf.Include, message string) string {
	if file.Context == nginxconf.HTTPContext && strings.Contains(message, "directive is duplicate") {
		return "; to override headgate's value, move it to the folder server"
	}
	return ""
}
