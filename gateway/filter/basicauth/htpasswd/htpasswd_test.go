package htpasswd

import (
	"maps"
	"strings"
	"testing"
	"unicode"
)

// In each case, file is the value of a Secret's key "auth". Normally that is an htpasswd file. With Format.Map, each key of the Secret is a
// user's name and its value is the hash, so the only user is "auth". The hashes are made up, and only have the right lengths. Read accepts
// a bcrypt cost of up to 14, and up to 1,000,000 rounds of SHA-2.
func TestRead(t *testing.T) {
	bcrypt := func(cost string) string { return "$2y$" + cost + "$" + strings.Repeat("a", 53) }
	// For ASCII text, UTF-16LE is a zero byte after each character.
	utf16LE := func(text string) string { return strings.Join(strings.Split(text, ""), "\x00") + "\x00" }
	md5 := strings.Repeat("a", 32)
	for name, c := range map[string]struct {
		file   string
		format Format
		want   map[string]string // hashes by user
		err    string
	}{
		"comments and CRLF":      {file: "# staff\r\n\r\nann:{PLAIN}x:Ann\r\n", want: map[string]string{"ann": "{PLAIN}x"}},
		"the first entry counts": {file: "ann:!\nann:{PLAIN}x", err: "line 1"}, // "!" is not a valid hash, so ann stays locked out.
		"costly bcrypt": {
			file: "ann:" + bcrypt("14") + "\nbob:" + bcrypt("15"), want: map[string]string{"ann": bcrypt("14")}, err: "line 2",
		},
		"too many rounds":           {file: "ann:$5$rounds=1000001$s$" + strings.Repeat("a", 43), err: "line 1"},
		"rounds in place of a salt": {file: "ann:$5$rounds=999999999$" + strings.Repeat("a", 43), err: "line 1"},
		"no password":               {file: "ann:\nbob:{PLAIN}", err: "line 1"},
		"empty":                     {err: "no user"},
		"too large":                 {file: strings.Repeat("#", maxBytes+1), err: "at most"},
		"a map":                     {file: "{PLAIN}x\n", format: Format{Map: true}, want: map[string]string{"auth": "{PLAIN}x"}},
		"byte order marks": {
			file: "\uFEFFann:{PLAIN}x\n\uFEFFbob:{PLAIN}y", want: map[string]string{"ann": "{PLAIN}x", "bob": "{PLAIN}y"},
		},
		"a mark within a line": {file: "ann:{PLAIN}x\uFEFFbob:{PLAIN}y", err: "line 1 of key \"auth\" has a byte order mark"},
		"CR":                   {file: "# staff\rann:{PLAIN}x\rbob\r", want: map[string]string{"ann": "{PLAIN}x"}, err: "line 3"},
		"UTF-16":               {file: "\xff\xfe" + utf16LE("ann:{PLAIN}x\r\n"), want: map[string]string{"ann": "{PLAIN}x"}},
		"a map in UTF-16": {
			file: "\xff\xfe" + utf16LE("{PLAIN}x\r\n"), format: Format{Map: true}, want: map[string]string{"auth": "{PLAIN}x"},
		},
		"UTF-16 without a mark": {file: utf16LE("ann:{PLAIN}x\r\n"), err: "UTF-16 without a byte order mark"},
		"a comment in Latin-1":  {file: "# J\xf6rg\r\nann:{PLAIN}x", want: map[string]string{"ann": "{PLAIN}x"}},
		"Latin-1":               {file: "j\xf6rg:{PLAIN}x", err: "save the file as UTF-8"},
		// A file for digest authentication has the lines USER:REALM:HASH. Only the users of the configured realm count.
		"realms": {
			file: "ann:a:" + md5 + "\nbob:b:" + md5, format: Format{Digest: true, Realm: "a"}, want: map[string]string{"ann:a": md5},
		},
	} {
		got, err := Read(map[string][]byte{FileKey: []byte(c.file)}, c.format)
		if !maps.Equal(got, c.want) {
			t.Errorf("%s: got the users %v, want %v", name, got, c.want)
		}
		if c.err == "" {
			if err != nil {
				t.Errorf("%s: unexpected error: %v", name, err)
			}
		} else if err == nil || !strings.Contains(err.Error(), c.err) {
			t.Errorf("%s: got the error %v, want one that contains %q", name, err, c.err)
		}
	}
}

// The proxy receives the users as "name<TAB>hash" lines. So no accepted name or hash may be empty or contain a control character.
func FuzzRead(f *testing.F) {
	f.Add("ann:{PLAIN}x\ty\nbob\t:{PLAIN}x\neve:{PLAIN}\x00", false, false)
	f.Add("{PLAIN}x\nbob:{PLAIN}y", true, false)
	f.Add("ann::"+strings.Repeat("A", 32), false, true)
	f.Fuzz(func(t *testing.T, text string, asMap, digest bool) {
		hashes, _ := Read(map[string][]byte{FileKey: []byte(text)}, Format{Map: asMap, Digest: digest})
		for name, hash := range hashes {
			if name == "" || hash == "" || strings.ContainsFunc(name+hash, unicode.IsControl) {
				t.Errorf("user %q with hash %q", name, hash)
			}
		}
	})
}

func TestAMissingKeyIsNamed(t *testing.T) {
	_, err := Read(map[string][]byte{FileKey: []byte("ann:{PLAIN}x")}, Format{Key: "users"})
	if err == nil || !strings.Contains(err.Error(), `no key "users"`) {
		t.Errorf("got the error %v, want one that names the key users", err)
	}
}
