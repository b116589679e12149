package contexts

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"tidemark/internal/auth/certificate"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/privatefile"
	"tidemark/internal/base/textfile"
)

// exportMark is the description of an exported context. It tells it from one that the user has made.
const exportMark = "Written by tidemark context export"

// natsContext is the part of a context of the nats command that an export sets.
type natsContext struct {
	Description string `json:"description"`
	URL         string `json:"url"`
	Creds       string `json:"creds,omitempty"` // a file with a JWT and a seed
	NKey        string `json:"nkey,omitempty"`  // a file with a seed
	CA          string `json:"ca,omitempty"`
	// InboxPrefix is where the key may receive replies. Without it every request times out.
	InboxPrefix string `json:"inbox_prefix,omitempty"`
}

func (s Store) natsFile(name string) string {
	return filepath.Join(s.Home, "nats", "context", name+".json")
}

// IsExported reports whether the nats command has a context of that name that [Store.Export] wrote.
func (s Store) IsExported(name string) bool {
	var n natsContext
	text, err := textfile.File(s.natsFile(name), fileBytesMax)
	return err == nil && json.Unmarshal([]byte(text), &n) == nil && n.Description == exportMark
}

// Export writes a context (a site's addresses and key under a name) in the format of NATS's own command `nats`, and
// returns the path of the file. It does not make that context the default of `nats`. The file refers to the existing
// files of the key and the CA certificate. A CA certificate that has no file yet is stored next to the exported file. A
// file that an earlier export did not write is replaced only if replace is set.
func (s Store) Export(c Draft, replace bool) (string, error) {
	if _, err := s.folderOf(c.Name); err != nil {
		return "", err
	}
	if c.SSH != "" {
		return "", fault.New(fault.Usage, "context %s has an ssh login, and no key that the nats command could use", c.Name)
	}
	file := s.natsFile(c.Name)
	if _, err := os.Lstat(file); err == nil && !replace && !s.IsExported(c.Name) {
		return "", fault.New(fault.Exists, "the nats command has a context %s of its own, in %s: replace it with --force", c.Name, file)
	}

	n := natsContext{Description: exportMark, URL: c.URL(), CA: c.CA}
	if c.Creds != "" {
		key, err := keys.Load(c.Creds)
		if err != nil {
			return "", fault.New(fault.Usage, "%w", err)
		}
		n.NKey = c.Creds
		n.InboxPrefix = grants.Inbox(key.Public())
		if text, _ := textfile.File(c.Creds, fileBytesMax); strings.Contains(text, "USER JWT") { // it has just been read
			n.Creds = c.Creds
			n.NKey = ""
		}
		beside := filepath.Join(filepath.Dir(c.Creds), certificate.AuthorityFile) // see [certificate.Beside]
		if _, err := os.Stat(beside); err == nil && n.CA == "" {
			n.CA = beside
		}
	}

	err := os.MkdirAll(filepath.Dir(file), 0o700)
	if err == nil && c.Authority != "" {
		n.CA = strings.TrimSuffix(file, "json") + caFile
		err = privatefile.Replace(n.CA, c.Authority)
	}
	if err == nil {
		text, _ := json.MarshalIndent(n, "", "  ") // strings always encode
		err = privatefile.Replace(file, string(text)+"\n")
	}
	if err != nil {
		return "", fmt.Errorf("export context %s: %w", c.Name, err)
	}
	return file, nil
}

// RemoveExport deletes what [Store.Export] wrote for a context, if anything.
func (s Store) RemoveExport(name string) error {
	if !s.IsExported(name) {
		return nil
	}
	if err := os.Remove(s.natsFile(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove the export of context %s: %w", name, err)
	}
	return nil
}
