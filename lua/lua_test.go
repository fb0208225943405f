package lua

import (
	"bytes"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"headgate/test/kit/needs"
)

// The Lua code is embedded in the binary. Write(dir) extracts it for nginx into Dir(dir), a subfolder that is named after the build ID.
func TestWrite(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "lua")
	for _, step := range []string{"first", "again"} {
		if err := Write(dir); err != nil {
			t.Fatalf("%s: %v", step, err)
		}
		if !isUpToDate(Dir(dir)) {
			t.Fatalf("%s: the files on disk differ from the embedded files", step)
		}
	}
	// Write restores a file that was modified or deleted.
	for _, damage := range []func(string) error{
		func(p string) error { return os.WriteFile(p, []byte("x"), 0o600) },
		os.Remove,
	} {
		if err := damage(filepath.Join(Dir(dir), "headgate", "load.lua")); err != nil {
			t.Fatal(err)
		}
		if err := Write(dir); err != nil || !isUpToDate(Dir(dir)) {
			t.Fatalf("after damage: %v", err)
		}
	}
	// No temporary folder is left behind.
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 1 || entries[0].Name() != Build() {
		t.Errorf("got the entries %v and the error %v, want only the folder %s", entries, err, Build())
	}
	err = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		const readableByAll = 0o444
		if err == nil && info.Mode().Perm()&readableByAll != readableByAll {
			t.Errorf("%s is not readable for workers: %s", path, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

func TestWriteErrors(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := Write(file); err == nil || !strings.Contains(err.Error(), "writing the Lua files") {
		t.Errorf("got %v, want an error because the target is no folder", err)
	}
}

func TestBuild(t *testing.T) {
	if b := Build(); !regexp.MustCompile(`^[0-9a-f]{16}$`).MatchString(b) || b != Build() {
		t.Errorf("the build ID is %q, want 16 hex digits that are the same for each call", b)
	}
}

// "nginx -t" does not parse Lua, so without this test a syntax error would only show up as a failed reload.
// The test also rejects assignments to globals, which appear as GSET in the bytecode listing.
func TestEveryFileCompiles(t *testing.T) {
	luajit, err := exec.LookPath("luajit")
	needs.OrSkip(t, err)
	dir := t.TempDir()
	if err := Write(dir); err != nil {
		t.Fatal(err)
	}
	for _, f := range embeddedFiles() {
		out, err := exec.CommandContext(t.Context(), luajit, "-bl", filepath.Join(Dir(dir), f.name)).CombinedOutput()
		if err != nil {
			t.Errorf("%s: %v\n%s", f.name, err, out)
		}
		if bytes.Contains(out, []byte("GSET")) {
			t.Errorf("%s sets a global", f.name)
		}
	}
}

// Only headgate/ffi may depend on the memory layout of nginx's C structs. Other files must neither use the struct
// declarations, nor declare a struct in an ffi.cdef block that mentions an ngx_ symbol.
func TestOnlyFFIFolderUsesNginxStructs(t *testing.T) {
	// Matches the module ffi.structures, a pointer type such as "headgate_request *", and access to a field of the cast request pointer.
	structUse := regexp.MustCompile(
		`ffi\.structures|\bheadgate_(request|connection|connection_tail|event|cleanup) *\*|cast\(\w+, (o\.)?get_request\(\)\)[.\[]`)
	cdefBlock := regexp.MustCompile(`(?s)cdef[ ,(][^\[\n]*\[\[.*?\]\]`) // for example: ffi.cdef [[ ... ]]
	// embeddedFiles returns all Lua files that ship in the binary.
	for _, f := range embeddedFiles() {
		if strings.HasPrefix(f.name, "headgate/ffi/") {
			continue
		}
		found := structUse.Find(f.content)
		for _, d := range cdefBlock.FindAll(f.content, -1) {
			if bytes.Contains(d, []byte("struct")) && bytes.Contains(d, []byte("ngx_")) {
				found = d
			}
		}
		if found != nil {
			t.Errorf("%s knows a structure of nginx; move that to headgate/ffi, and check it in layout.lua:\n%s", f.name, found)
		}
	}
}
