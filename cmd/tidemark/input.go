package main

import (
	"fmt"
	"io"
	"os"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/textfile"
)

// ReadText reads a text file of at most limit bytes. "-" is standard input.
func (c *Console) ReadText(name string, limit int64) (string, error) {
	if name != "-" {
		text, err := textfile.File(name, limit)
		if err != nil {
			return "", fault.New(fault.Usage, "%w", err)
		}
		return text, nil
	}
	text, err := textfile.Read(c.In, limit)
	if err != nil {
		return "", fault.New(fault.Usage, "%s: %w", nameOfInput(name), err)
	}
	return text, nil
}

// ReadWord reads a file that contains one word, such as a token. Its errors do not include the word.
func (c *Console) ReadWord(name string, limit int64) (string, error) {
	text, err := c.ReadText(name, limit)
	if err != nil {
		return "", err
	}
	word, err := textfile.Word(text)
	if err != nil {
		return "", fault.New(fault.Usage, "%s: %w", nameOfInput(name), err)
	}
	return word, nil
}

func nameOfInput(name string) string {
	if name == "-" {
		return "standard input"
	}
	return name
}

// ReadBytes reads a binary file of at most limit bytes. "-" is standard input.
func (c *Console) ReadBytes(name string, limit int64) ([]byte, error) {
	if name == "-" {
		return ReadLimited(c.In, limit)
	}
	f, err := os.Open(name)
	if err != nil {
		return nil, fault.New(fault.Usage, "%w", err)
	}
	defer func() { _ = f.Close() }() // read-only
	return ReadLimited(f, limit)
}

// ReadLimited reads all of r, and fails if that is more than limit bytes.
func ReadLimited(r io.Reader, limit int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, limit+1))
	if err != nil {
		return nil, fmt.Errorf("read input: %w", err)
	}
	if int64(len(data)) > limit {
		return nil, fault.New(fault.Usage, "the input is longer than %d bytes", limit)
	}
	return data, nil
}
