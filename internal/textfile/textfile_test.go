package textfile

import (
	"bytes"
	"encoding/binary"
	"encoding/pem"
	"fmt"
	"strings"
	"testing"
	"unicode/utf16"
)

func encodeUTF16(order binary.AppendByteOrder, text string) string {
	var out []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		out = order.AppendUint16(out, unit)
	}
	return string(out)
}

func allEncodings(text string) []string {
	var all []string
	for _, end := range []string{"\n", "\r\n", "\r"} {
		form := strings.ReplaceAll(text, "\n", end)
		all = append(all, form, BOM+form, encodeUTF16(binary.LittleEndian, BOM+form), encodeUTF16(binary.BigEndian, BOM+form))
	}
	return all
}

func TestDecodeOfTwoJoinedFilesWithOneEncoding(t *testing.T) {
	const first, second = "a: Köln 😀\n\n# 上传为\n  b: c\n", "---\nd: e\n"
	for i, a := range allEncodings(first) {
		data := a + allEncodings(second)[i]
		if got, err := Decode([]byte(data)); err != nil || string(got) != first+second {
			t.Errorf("%q: got %q, %v", data, got, err)
		}
	}
}

func TestDecodeKeepsLatin1(t *testing.T) {
	if got, err := Decode([]byte(BOM + "K\xf6ln\r\n  " + BOM + "\xe4")); err != nil || string(got) != "K\xf6ln\n  \xe4" {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestDecodeNamesTheCausesOfZeroBytes(t *testing.T) {
	for data, line := range map[string]int{
		encodeUTF16(binary.LittleEndian, "a\nb"):            1,
		encodeUTF16(binary.BigEndian, "a\nb"):               1,
		"a\n" + encodeUTF16(binary.LittleEndian, BOM+"b\n"): 2,
		"\xff\xfe\x00\x00a\x00\x00\x00":                     1, // UTF-32
	} {
		want := fmt.Sprintf("line %d: it has zero bytes, as in UTF-16 without a byte order mark", line)
		if _, err := Decode([]byte(data)); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", data, err, want)
		}
	}
}

func TestDecodeNamesMixedEncodings(t *testing.T) {
	for _, order := range []binary.AppendByteOrder{binary.LittleEndian, binary.BigEndian} {
		// After a comment without a line break, the appended text would silently become a part of that comment.
		for _, first := range []string{"a: b\r\n", "a: b\r\n#end"} {
			for _, appended := range []string{"\nblock: {}\n", "block: {}\n\n\n", "c: def\r\n"} {
				data := encodeUTF16(order, BOM+first) + appended
				if _, err := Decode([]byte(data)); err == nil || !strings.Contains(err.Error(), "it mixes UTF-16 and UTF-8") {
					t.Errorf("%q: got %v", data, err)
				}
			}
		}
		for _, text := range []string{"a: b # 中文测试", "a: b # 中文测试\n"} {
			if got, err := Decode([]byte(encodeUTF16(order, BOM+text))); err != nil || string(got) != text {
				t.Errorf("%q: got %q, %v", text, got, err)
			}
		}
	}
}

// For a single character, the block has four lines.
func pemBlock(content string) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: bytes.Repeat([]byte(content), 60)}))
}

func TestPEMKeepsEveryBlock(t *testing.T) {
	leaf, issuer := pemBlock("l"), pemBlock("i")
	texts := []string{
		strings.TrimSpace(leaf) + issuer,                       // no newline between the blocks
		strings.TrimSpace(leaf) + BOM + issuer,                 // the same, with a byte order mark
		leaf + "  " + strings.ReplaceAll(issuer, "\n", "\n  "), // an indented block
		// Latin-1 text, a block that is commented out, and a trailing NUL byte.
		"subject=K\xf6ln\n" + leaf + "# " + strings.ReplaceAll(pemBlock("old"), "\n", "\n# ") + "\n" + issuer + "\x00",
	}
	for _, text := range append(texts, allEncodings(leaf+issuer)...) {
		if got, err := PEM([]byte(text)); err != nil || string(got) != leaf+issuer {
			t.Errorf("%q: got %q, %v", text, got, err)
		}
	}
}

func TestPEMInMixedEncodingsLosesNoBlockSilently(t *testing.T) {
	leaf, issuer := pemBlock("l"), pemBlock("i")
	for _, a := range allEncodings(leaf) {
		for _, b := range allEncodings(issuer) {
			isWide := func(text string) bool { return strings.Contains(text, "\x00") }
			got, err := PEM([]byte(a + b))
			if isWide(a) != isWide(b) && (err == nil || !strings.Contains(err.Error(), "UTF-16")) {
				t.Errorf("%q: got %q, %v, want an error about UTF-16", a+b, got, err)
			}
		}
	}
}

// Each damaged block follows a good block of four lines, and so begins on line 5. "hunter2" stands for a secret, which no message may
// reveal.
func TestADamagedBlockIsAnError(t *testing.T) {
	good := pemBlock("x")
	for _, damaged := range []string{
		strings.Replace(good, "eHh4", "hunter2!", 1), // invalid base64; "eHh4" encodes "xxx"
		strings.Replace(good, "-----BEGIN", "----BEGIN", 1),
		strings.Replace(good, "END CERTIFICATE", "END HUNTER2", 1),
		strings.ReplaceAll(good, "\n", " ") + "\n",
		good[:50] + "\n",
		good[strings.Index(good, "-----END"):],
	} {
		for _, text := range []string{good + damaged, good + damaged + good} {
			if _, err := Blocks([]byte(text)); err == nil || err.Error() != damagedBlock(5).Error() {
				t.Errorf("%q: got %v, want a damaged block on line 5", text, err)
			}
		}
	}
	// An unknown type could be part of a secret.
	if got := Label(&pem.Block{Type: "HUNTER2"}); strings.Contains(got, "HUNTER2") {
		t.Errorf("the label %s reveals the unknown block type", got)
	}
}
