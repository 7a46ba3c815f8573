# Stands in for Proxmox's module; see Storage.pm.
package PVE::Tools;

use strict;
use warnings;

use IPC::Open3 qw(open3);

sub run_command {
    my ($command, %options) = @_;
    open my $errors, '+>', undef or die "create a temporary file: $!\n";
    my ($in, $out) = @options{qw(input output)};
    my $pid = open3($in, $out, '>&' . fileno $errors, @{$command});
    if ($options{outfunc}) {
        $options{outfunc}->(s/\n//r) for <$out>;
    }
    waitpid $pid, 0;
    my $status = $?;
    seek $errors, 0, 0;
    $options{errfunc}->(s/\n//r) for <$errors>;
    die "$command->[0] has the wait status $status\n" if $status;
    return 0;
}

1;
