package journal

import (
	"context"
	"strings"

	"tidemark/internal/store"
	"tidemark/services/journal/internal/export"
)

// An import is a client like any other. The owner knows it by two names, so also that of an earlier release.
const (
	// ImportSuffix ends the name of an image until its import is complete.
	ImportSuffix = ".importing"
	// ImportClientPrefix begins the name of the client that imports an image.
	ImportClientPrefix = "import of "
)

// openToFill is openSession for a restore, a clone or an import, whose writes are background work.
func (od *openDirectory) openToFill(ctx context.Context, image *store.Image, name string, readOnly bool) (*export.Session, error) {
	return od.openSessionWith(ctx, image, name, readOnly, od.writer.BeginBackground(image.ID()))
}

// isImporting reports whether an import fills an image. The image's name alone may be a user's choice.
func isImporting(st *store.Store, image *store.Image) bool {
	if !strings.HasSuffix(image.Name(), ImportSuffix) {
		return false
	}
	for _, c := range st.Clients().All().Clients {
		if strings.HasPrefix(c.Name, ImportClientPrefix) {
			return true
		}
	}
	return false
}
