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
	// Decode converts the data to UTF-8 with LF line endings. It fails only because of NUL bytes, and returns the text even then.
	// Ignore its error if all NUL bytes are at the end, where some programs write the terminator of a C string.
	text, err := Decode(data)
	text = bytes.TrimRight(text, "\x00")
	if bytes.IndexByte(text, 0) >= 0 {
		return nil, err
	}
	var blocks []*pem.Block
	var current []byte                     // the lines of the current block; nil between blocks
	buffer := make([]byte, 0, len(text)+1) // empty but not nil; current starts as this buffer, so all blocks reuse its memory
	lineNumber, beginLine := 0, 0
	for rawLine := range bytes.Lines(text) {
		lineNumber++
		if bytes.HasPrefix(bytes.TrimSpace(rawLine), []byte("#")) {
			continue
		}
		// Fast path for lines without a marker. Running the regexes on them would take a quarter of the time to process a TLS Secret.
		if !bytes.Contains(rawLine, []byte("--")) {
			if current != nil {
				current = appendTrimmedLine(current, rawLine)
			}
			continue
		}
		// If one line ends a block and begins the next, split it in two. That is why the loop below may see several lines.
		if bytes.LastIndex(rawLine, []byte("-----BEGIN ")) > 0 {
			rawLine = joinedBlocks.ReplaceAll(rawLine, []byte("-----\n-----BEGIN "))
		}
		for line := range bytes.Lines(rawLine) {
			marker := boundary.FindSubmatch(line)
			if current == nil && marker == nil { // text between blocks
				continue
			}
			if current == nil { // a marker opens a block; if it is not a valid BEGIN, decoding fails below
				current = buffer
				beginLine = lineNumber
			} else if marker != nil && string(marker[1]) == "BEGIN" { // the open block has no END
				return nil, damagedBlock(beginLine)
			}
			current = appendTrimmedLine(current, line)
			if marker != nil && string(marker[1]) == "END" {
				block, _ := pem.Decode(current)
				if block == nil {
					return nil, damagedBlock(beginLine)
				}
				blocks = append(blocks, block)
				current = nil
			}
		}
	}
	if current != nil {
		return nil, damagedBlock(beginLine)
	}
	return blocks, nil
}

func appendTrimmedLine(text, line []byte) []byte {
	text = append(text, bytes.TrimSpace(line)...)
	return append(text, '\n')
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

var knownLabel = regexp.MustCompile(`^((RSA |EC |DSA |OPENSSH |ENCRYPTED )?(PRIVATE|PUBLIC) KEY|(EC|DH) PARAMETERS|` +
	`(TRUSTED )?CERTIFICATE|(NEW )?CERTIFICATE REQUEST|X509 CRL|PKCS7)$`)

// Label completes the phrase "a PEM block …" with the block's type. It is meant for error messages, so it does not reveal
// an unknown type, which could be part of a secret.
func Label(block *pem.Block) string {
	if knownLabel.MatchString(block.Type) {
		return `"` + block.Type + `"`
	}
	return "of an unknown type"
}
