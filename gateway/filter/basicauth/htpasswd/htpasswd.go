// Package htpasswd reads the users in a Secret, as htpasswd and htdigest write them. It accepts only hashes that the proxy can check
// within about a second. It hashes nothing itself, and no message contains a name or a hash.
package htpasswd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"headgate/internal/lazyregexp"
	"headgate/internal/textfile"
)

// FileKey is the key of a Secret that holds a whole file.
const FileKey = "auth"

// maxBytes is enough for about 3,000 users with bcrypt in one Secret.
const maxBytes = 256 << 10

var (
	// basicHash matches the supported hashes. In the pattern, "@" stands for one character of crypt's base64 alphabet.
	basicHash = lazyregexp.New(strings.ReplaceAll(`^(`+
		`\$2[abxy]\$(0[4-9]|1[0-4])\$@{53}|`+ // bcrypt with a cost of 4 to 14
		`\$(apr1|1)\$[^$]{0,8}\$@{22}|`+ // MD5
		`\$[56]\$(rounds=([1-9][0-9]{3,5}|1000000)\$)?[^$=]{0,16}\$(@{43}|@{86})|`+ // SHA-2 with up to 1,000,000 rounds
		`\$y\$j9T\$@{1,86}\$@{43}|`+ // yescrypt with its default cost
		`@{13}|`+ // DES
		`\{S?SHA\}[A-Za-z0-9+/]{27,120}={0,2}|`+ // SHA-1, with or without a salt
		`\{PLAIN\}.{1,256})$`, "@", `[./A-Za-z0-9]`))
	// digestHash matches "realm:MD5 in hex".
	digestHash = lazyregexp.New(`^(.{0,256}):([0-9A-Fa-f]{32})$`)
)

// Format says how a Secret holds its users.
type Format struct {
	// Map is true if each key of the Secret is a user name, and its value is that user's hash. If Map is false, one key of the Secret holds a
	// file with a line for each user.
	Map bool
	// Key is the key of the Secret that holds that file. If it is "", FileKey is used.
	Key string
	// Digest means that entries have the form "user:realm:hash". Only the users of Realm are read.
	Digest bool
	Realm  string
}

// IsEntry reports whether a value of a Secret looks like the hash of a single user.
func IsEntry(value []byte) bool {
	text := strings.TrimSpace(decode(value))
	hash, _, _ := strings.Cut(text, ":")
	return basicHash.MatchString(hash) || digestHash.MatchString(text)
}

// IsFile reports whether a value of a Secret begins like an htpasswd file. A DES hash does not count,
// because any word of 13 letters looks like one.
func IsFile(value []byte) bool {
	if len(value) > maxBytes {
		return false
	}
	for line := range strings.Lines(decode(value)) {
		line = strings.TrimSpace(line)
		if line != "" && line[0] != '#' {
			_, hash := Format{}.parseLine(line)    // The zero Format is that of an htpasswd file.
			return strings.ContainsAny(hash, "${") // Every hash except DES starts with "$" or "{".
		}
	}
	return false
}

// Detect guesses the format of a Secret. If it has the key "auth", that key holds an htpasswd file. Otherwise, if exactly one value looks
// like such a file, that value is used. In all other cases the Secret is a map from users to hashes, such as {"ann": "$apr1$..."}.
func Detect(data map[string][]byte) Format {
	if _, found := data[FileKey]; found {
		return Format{}
	}
	var files []string
	for key, value := range data {
		if IsFile(value) && !IsEntry(value) {
			files = append(files, key)
		}
	}
	if len(files) == 1 {
		return Format{Key: files[0]}
	}
	return Format{Map: true}
}

// decode ignores errors, because invalid text is reported later, line by line.
func decode(data []byte) string {
	text, _ := textfile.Decode(data)
	return string(text)
}

// Read returns the hashes by user, or by "user:realm" if f.Digest is set. As in nginx, only the first entry of a user counts. Read can
// return both hashes and an error: the hashes are then those of the valid lines, and the error describes the first invalid line.
func Read(data map[string][]byte, f Format) (map[string]string, error) {
	lines, err := f.lines(data)
	if err != nil {
		return nil, err
	}
	hashes := map[string]string{}
	for i, line := range lines {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		name, hash := f.parseLine(line)
		isFirstInvalidLine := hash == "" && err == nil
		if isFirstInvalidLine {
			err = fmt.Errorf("%s %s", f.describeLocation(i), f.explainInvalidLine(line))
		}
		// Record an invalid entry too, so that a later entry for the same user cannot take its place.
		if _, seen := hashes[name]; !seen {
			hashes[name] = hash
		}
	}
	maps.DeleteFunc(hashes, func(name, hash string) bool {
		_, realm, _ := strings.Cut(name, ":")
		inOtherRealm := f.Digest && realm != f.Realm
		return hash == "" || inOtherRealm
	})
	if len(hashes) == 0 && err == nil {
		err = fmt.Errorf("it has no user who could sign in; %s", f.advice())
	}
	return hashes, err
}

func (f Format) lines(data map[string][]byte) ([]string, error) {
	key := cmp.Or(f.Key, FileKey)
	file, found := data[key]
	var lines []string
	size := 0
	switch {
	case f.Map:
		for _, user := range slices.Sorted(maps.Keys(data)) {
			value := decode(data[user])
			lines = append(lines, user+":"+value)
			size += len(user) + len(value)
		}
	case !found:
		return nil, fmt.Errorf("it has no key %q; put the file of users there", key)
	default:
		text := decode(file)
		lines = strings.Split(text, "\n")
		size = len(text)
	}
	if size > maxBytes {
		return nil, fmt.Errorf("its users take %d bytes; write at most %d, or use an authentication server", size, maxBytes)
	}
	return lines, nil
}

// The hash is "" if the line is invalid.
func (f Format) parseLine(line string) (name, hash string) {
	name, rest, _ := strings.Cut(line, ":")
	hasInvalidText := !utf8.ValidString(line) || strings.ContainsFunc(line, unicode.IsControl) || strings.Contains(line, textfile.BOM)
	if name == "" || hasInvalidText {
		return name, ""
	}
	if f.Digest {
		parts := digestHash.FindStringSubmatch(rest)
		if parts == nil {
			return name, ""
		}
		realm, digest := parts[1], parts[2]
		return name + ":" + realm, strings.ToLower(digest)
	}
	hash, _, _ = strings.Cut(rest, ":") // A comment may follow.
	if !basicHash.MatchString(hash) {
		return name, ""
	}
	return name, hash
}

func (f Format) explainInvalidLine(line string) string {
	switch {
	case strings.Contains(line, "\x00"):
		return textfile.HasZeroBytes
	case !utf8.ValidString(line):
		return "has bytes that are not UTF-8; save the file as UTF-8"
	case strings.Contains(line, textfile.BOM):
		return "has a byte order mark (BOM) within it; write each user on a line of its own"
	}
	return "is not a user with a supported hash; " + f.advice()
}

func (f Format) describeLocation(index int) string {
	if f.Map {
		return "one of its keys"
	}
	return fmt.Sprintf("line %d of key %q", index+1, cmp.Or(f.Key, FileKey))
}

func (f Format) advice() string {
	if f.Digest {
		return fmt.Sprintf("write entries with htdigest, for realm %q", f.Realm)
	}
	return "write entries with htpasswd: bcrypt up to cost 14, apr1, SHA-1, SHA-2 up to 1,000,000 rounds, or crypt"
}
