package libvirt

import (
	"bytes"
	"encoding/xml"
	"regexp"
	"strings"
)

// A domainDisk is a disk of a libvirt domain whose export is a reservation.
type domainDisk struct {
	export Export
	key    string // instead of export
	socket string // of the gateway; empty if the disk uses TCP
	waits  bool   // the guest waits, instead of getting errors, while the gateway is down
}

// reservedDisks returns the disks of a domain definition that use reservations, whether they
// are <disk> elements or -blockdev options in <qemu:commandline>.
func reservedDisks(definition []byte) ([]domainDisk, error) {
	var domain struct {
		Disks []struct {
			Driver struct {
				ErrorPolicy string `xml:"error_policy,attr"`
			} `xml:"driver"`
			Source struct {
				Name string `xml:"name,attr"`
				Host struct {
					Socket string `xml:"socket,attr"`
				} `xml:"host"`
				Reconnect *struct{} `xml:"reconnect"`
			} `xml:"source"`
		} `xml:"devices>disk"`
		Args []struct {
			Value string `xml:"value,attr"`
		} `xml:"commandline>arg"`
	}
	if err := xml.Unmarshal(definition, &domain); err != nil {
		return nil, err
	}
	var disks []domainDisk
	add := func(name string, d domainDisk) {
		var key Key
		if key.UnmarshalText([]byte(name)) == nil || d.export.UnmarshalText([]byte(name)) == nil {
			d.key = key.UUID
			disks = append(disks, d)
		}
	}
	for _, d := range domain.Disks {
		add(d.Source.Name, domainDisk{socket: d.Source.Host.Socket, waits: d.Source.Reconnect != nil || d.Driver.ErrorPolicy == "stop"})
	}
	for _, arg := range domain.Args {
		options := make(map[string]string)
		for option := range strings.SplitSeq(arg.Value, ",") {
			key, value, _ := strings.Cut(option, "=")
			options[key] = value
		}
		// libvirt passes these options on unchanged, so they are the user's choice.
		add(options["export"], domainDisk{socket: options["server.path"], waits: true})
	}
	return disks, nil
}

var (
	diskElement    = regexp.MustCompile(`(?s)<disk [^>]*[^/]>.*?</disk>`)
	reservedSource = regexp.MustCompile(`name=['"](disk|vm):`)
)

// withGeometry adds a geometry to each reserved <disk> that has none. To guess one, QEMU
// would read the disk at startup, and block until the source has ended.
func withGeometry(definition []byte) []byte {
	return diskElement.ReplaceAllFunc(definition, func(disk []byte) []byte {
		if !reservedSource.Match(disk) || bytes.Contains(disk, []byte("<geometry ")) {
			return disk
		}
		return bytes.Replace(disk, []byte("</disk>"), []byte("<geometry cyls='16383' heads='16' secs='63'/></disk>"), 1)
	})
}
