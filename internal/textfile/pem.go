package textfile

import (
	"bytes"
	"encoding/pem"
	"regexp"
)

var (
	// joinedBlocks is what `cat a b` makes of a file without a last line end.
	joinedBlocks = regexp.MustCompile(`-----[ \t\x{FEFF}]*-----BEGIN `)
	boundary     = regexp.MustCompile(`--\s*(BEGIN|END) [A-Z]`)
)

// Blocks returns all PEM blocks of a text, which may have none. Text between blocks is skipped, and so are lines that begin with '#'.
// Unlike with pem.Decode, a damaged block is an error, an *Error.
func Blocks(data []byte) ([]*pem.Block, error) {
	text, err := Decode(data)
	if text = bytes.TrimRight(text, "\x00"); bytes.IndexByte(text, 0) >= 0 { // some programs write the end of a C string
		return nil, err
	}
	var blocks []*pem.Block
	var open []byte // the lines of the block that began last
	buffer := make([]byte, 0, len(text)+1)
	number, begin := 0, 0
	for whole := range bytes.Lines(text) {
		number++
		if bytes.HasPrefix(bytes.TrimSpace(whole), []byte("#")) {
			continue
		}
		if !bytes.Contains(whole, []byte("--")) { // the regexes would take a quarter of the time that a TLS Secret costs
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

// PEM returns the blocks of a text in the form that all libraries read.
func PEM(data []byte) ([]byte, error) {
	blocks, err := Blocks(data)
	var text []byte
	for _, block := range blocks {
		text = append(text, pem.EncodeToMemory(block)...)
	}
	return text, err
}

var knownLabel = regexp.MustCompile(`^((RSA |EC |DSA |OPENSSH |ENCRYPTED )?(PRIVATE|PUBLIC) KEY|(EC|DH) PARAMETERS|(TRUSTED )?CERTIFICATE|(NEW )?CERTIFICATE REQUEST|X509 CRL|PKCS7)$`)

// Label names the type of a block for a message, after the words "a PEM block".
func Label(block *pem.Block) string {
	if knownLabel.MatchString(block.Type) {
		return `"` + block.Type + `"`
	}
	return "of an unknown type"
}
