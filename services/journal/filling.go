package journal

import (
	"context"
	"strings"

	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/export"
)

// openToFill is openSession for a restore, a clone or an import, whose writes are background work.
func (od *openDirectory) openToFill(ctx context.Context, image *store.Image, name string, readOnly bool) (*export.Session, error) {
	return od.openSessionWith(ctx, image, name, readOnly, od.writer.BeginBackground(image.ID()))
}

// isImport reports whether a client opens an image to import it. One of the names alone may be a user's choice.
func isImport(client, image string) bool {
	return strings.HasPrefix(client, api.ImportClientPrefix) && strings.HasSuffix(image, api.ImportSuffix)
}
