create table links (
    account bigint primary key,
    refresh_token text not null,
    webhook_url text not null,
    webhook_secret text not null,
    position bigint not null default 0, -- the sequence number of the newest stored event
    fence bigint not null default 0 -- the highest fencing token that has stored one
);

create table events (
    id bigint generated always as identity primary key,
    account bigint not null references links on delete cascade,
    seq bigint not null,
    data jsonb not null,
    token bigint not null
);

create index on events (account, seq);
