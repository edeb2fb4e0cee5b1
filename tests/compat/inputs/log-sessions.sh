# Part of log.sh: tickets, the bounds of outboxes, and index updates.
for level in 2 3; do
    begin tickets-$level 1
    parcel plain/a plain/x 5 "{Letters={first=1,letters=[$one]}}"
    parcel plain/a plain/x 5 "{Letters={ticket=0,first=1,letters=[$one]}}"
    parcel plain/a plain/x 5 "'Finish'"
    ((level == 2)) || each 2 parcel plain/a plain/x 5 '{Close={bound=9}}'
    for key in a b; do
        for ticket in 0 99; do parcel plain/$key plain/x 6 "{Letters={ticket=$ticket,first=1,letters=[$one]}}"; done
    done
    # Tallies: 9,999 outstanding and one parked; 64 MiB.
    for tally in 8f4e010000 01008080802000; do
        rows '\2plain\0b\0\20' "@hex $tally"
        send plain/b "'@plain/x'" "'Delete'"
    done
    ((level == 2)) || deliver plain/c plain/x "{Timer={name='t',due_ms=1,action='merge',params='{}'}}"
done

# The entry `x a` has messages from level 2, and `y a` has an update.
level=2 begin index-updates 12
schema wallet
put wallet/a '{"tags":["x"]}'
for shard in 17 12; do apply '{Level=3}'; done
put wallet/a '{"tags":["y"]}'
for action in "'Skip'" "'Park'" "'Unpark'"; do write wallet/a "{Activity={with='@wallet.by-tags/y a',action=$action,by='ada',because='test'}}"; done
for what in '{Superseded=9000000000000000}' '{Applied=9}'; do each 4 acknowledge wallet/a 'wallet.by-tags/y a' % "$what"; done
delete wallet/a
shard=17
for fields in "version=5,document='{}',trace={trace=7,span=8}" "version=5,document='{}'" version=4 version=6; do
    parcel 'wallet.by-tags/y a' wallet/a 1 "{Update={number=1,update={wall_ms=5,$fields}}}"
done
