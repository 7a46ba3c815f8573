# Stands in for the base class of Proxmox's plugins; see ../Storage.pm.
package PVE::Storage::Plugin;

use strict;
use warnings;

our @SHARED_STORAGE;

sub lookup { return 'PVE::Storage::Custom::LocalsnapPlugin' }

# Parses the section of one storage.
sub parse_config {
    my ($class, $file, $text) = @_;
    my ($type, $id) = $text =~ /\A(\w+): (\S+)/;
    my $shared = grep { $_ eq $type } @SHARED_STORAGE;
    return { ids => { $id => { shared => $shared, $text =~ /^\t(\S+) (.*)$/mg } } };
}

sub path {
    my ($class, $scfg, $volname, $storeid, $snapname) = @_;
    return $class->filesystem_path($scfg, $volname, $snapname);
}

1;
