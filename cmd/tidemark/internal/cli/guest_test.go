package cli

import (
	"strings"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/guest"
)

func TestOwnXMLFromStandardInput(t *testing.T) {
	c := &cli{In: strings.NewReader("<domain><name>lodger</name></domain>\n")}
	if own, err := c.readOwnXML("-", guest.StartOptions{}); err != nil || own.Name != "lodger" {
		t.Fatalf("%+v, %v", own, err)
	}
	// A pipe whose first command has failed must not start the stored definition.
	if _, err := c.readOwnXML("-", guest.StartOptions{}); fault.CodeOf(err) != fault.Usage {
		t.Fatalf("empty input: %v", err)
	}
}
