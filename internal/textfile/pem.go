package textfile

import (
	"bytes"
	"encoding/pem"
	"regexp"
)

var (
	// joinedBlocks matches an END and a BEGIN marker on one line. `cat a.pem b.pem` produces that if a.pem lacks its final newline.
	joinedBlocks = regexp.MustCompile(`-----[ \t\x{FEFF}]*-----BEGIN `)
	// boundary matches a BEGIN or END line loosely, so that a damaged marker is noticed too.
	boundary = regexp.MustCompile(`--\s*(BEGIN|END) [A-Z]`)
)

// Blocks returns all PEM blocks of a text. It skips text between blocks, and lines that begin with '#'.
// pem.Decode would silently skip a damaged block, but Blocks returns an *Error.
func Blocks(data []byte) ([]*pem.Block, error) {
	text, err := Decode(data)
	// Decode fails only because of NUL bytes. Tolerate them at the end, where some programs write the terminator of a C string.
	if text = bytes.TrimRight(text, "\x00"); bytes.IndexByte(text, 0) >= 0 {
		return nil, err
	}
	var blocks []*pem.Block
	var open []byte // the lines of the current block; nil between blocks
	buffer := make([]byte, 0, len(text)+1)
	number, begin := 0, 0
	for whole := range bytes.Lines(text) {
		number++
		if bytes.HasPrefix(bytes.TrimSpace(whole), []byte("#")) {
			continue
		}
		// Fast path for lines without a marker. Running the regexes on them would take a quarter of the time to process a TLS Secret.
		if !bytes.Contains(whole, []byte("--")) {
			if open != nil {
				open = append(append(open, bytes.TrimSpace(whole)...), '\n')
			}
			continue
		}
		if bytes.LastIndex(whole, []byte("-----BEGIN ")) > 0 {
			whole = joinedBlocks.ReplaceAll(whole, []byte("-----\n-----BEGIN "))
		}
		for line := range bytes.Lines(whole) {
			mark := boundary.FindSubmatch(line)
			if open == nil && mark == nil {
				continue
			}
			if open == nil {
				open = buffer
				begin = number
			} else if mark != nil && string(mark[1]) == "BEGIN" {
				return nil, damagedBlock(begin)
			}
			open = append(append(open, bytes.TrimSpace(line)...), '\n')
			if mark != nil && string(mark[1]) == "END" {
				block, _ := pem.Decode(open)
				if block == nil {
					return nil, damagedBlock(begin)
				}
				blocks = append(blocks, block)
				open = nil
			}
		}
	}
	if open != nil {
		return nil, damagedBlock(begin)
	}
	return blocks, nil
}

func damagedBlock(line int) error {
	return &Error{line, "the PEM block is damaged: write it again, with base64 between a BEGIN line and an END line"}
}

// PEM re-encodes the blocks of a text as standard PEM, without comments, indentation or byte order marks.
func PEM(data []byte) ([]byte, error) {
	blocks, err := Blocks(data)
	var text []byte
	for _, block := range blocks {
		text = append(text, pem.EncodeToMemory(block)...)
	}
	return text, err
}

var knownLabel = regexp.MustCompile(`^((RSA |EC |DSA |OPENSSH |ENCRYPTED )?(PRIVATE|PUBLIC) KEY|(EC|DH) PARAMETERS|(TRUSTED )?CERTIFICATE|(NEW )?CERTIFICATE REQUEST|X509 CRL|PKCS7)$`)

// Label completes the phrase "a PEM block …" with the block's type. It does not quote an unknown type, which could be part of a secret.
func Label(block *pem.Block) string {
	if knownLabel.MatchString(block.Type) {
		return `"` + block.Type + `"`
	}
	return "of an unknown type"
}
