package guest

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"tidemark/events"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
)

func TestOwnXMLAsPeopleSaveIt(t *testing.T) {
	const kept = `<description><![CDATA[<name>Büro</name> & <metadata/>]]></description><q:commandline xmlns:q='urn:q'/>`
	web := withFirstChild(webXML(), "domain", kept)
	edit := func(pairs ...string) string { return strings.NewReplacer(pairs...).Replace(web) }
	wide, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String("<?xml version='1.0' encoding='UTF-16'?>\r\n" + web + "\r\n")
	if err != nil {
		t.Fatal(err)
	}
	bare := withoutElements(web, "domain name", "domain uuid", "domain metadata")
	for what, c := range map[string]struct{ text, refusal string }{
		"as printed":          {web, ""},
		"by PowerShell":       {wide, ""},
		"with a comment":      {"\ufeff\n<!-- use virsh edit <domain> -->\n" + web, ""},
		"without an identity": {bare, ""},
		"with empty metadata": {withFirstChild(bare, "domain", "<metadata />"), ""},
		"with another label":  {edit(`drill="false"`, `drill="true"`), ""},
		"empty":               {"\n", "empty"},
		"with a warning":      {"warning: left out\n" + web, "does not begin with XML"},
		"cut short":           {web[:len(web)-9], "line 1"},
		"of a network":        {"<network/>", "no definition"},
		"too long":            {web + strings.Repeat(" ", record.DefinitionBytesMax), "longer than"},
		"of another guest":    {edit("<uuid>1", "<uuid>2"), "has the UUID"},
		"with the old file":   {edit("protocol='nbd' name=", "file="), "does not take the disk vda"},
		"at another target":   {edit("protocol='nbd' name=", "file=", "dev='vda'", "dev='sda'"), "does not take the disk vda"},
		"of another host":     {edit("/nbd", "/other"), "at the socket /nbd"},
	} {
		s := starter{host: Host{Gateway: "/nbd"}, permits: &permits{}, result: Started{Name: "a&b", UUID: webUUID}}
		s.dir = directory{name: events.DirectoryName{Pool: "vms", Path: "/web"}, images: []api.Image{{Image: "vda"}}}
		s.stored.Disks = []record.Disk{{Target: "vda", Image: "vda"}}
		var d domain
		if s.options.Own, err = ReadOwnXML(strings.NewReader(c.text)); err == nil {
			d, err = s.labelOwn()
		}
		if err == nil {
			err = s.checkOwnDisks(d)
		}
		if (err == nil) != (c.refusal == "") || !strings.Contains(fmt.Sprint(err), c.refusal) {
			t.Errorf("%s: %v, want %q", what, err, c.refusal)
		}
		if err == nil && (!d.lasting() || d.Name != "a&b" || !strings.Contains(d.text, kept) || strings.Count(d.text, Namespace) != 1) {
			t.Errorf("%s: %s", what, d.text)
		}
	}
}

func TestFenceCoversTheDisksOfOwnXML(t *testing.T) {
	own, err := ReadOwnXML(strings.NewReader(webXML()))
	s := starter{host: Host{Gateway: "/nbd"}, options: StartOptions{Own: own}, dir: directory{name: events.DirectoryName{Pool: "vms", Path: "/web"}}}
	if got := s.withOwnDisks(record.Record{Disks: []record.Disk{{Target: "vdb", Image: "vdb"}}}).Disks; len(got) != 2 || got[1].Image != "vda" {
		t.Fatal(got, err)
	}
}

func TestEachFenceAtOneHostDiffers(t *testing.T) {
	if first, second := newFence("a"), newFence("a"); first == second {
		t.Fatal(first)
	}
}
