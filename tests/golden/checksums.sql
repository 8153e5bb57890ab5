-- One line per table of a recorded cluster: name, row count, and MD5 of its rows as text.
set timezone = 'UTC';
set datestyle = 'ISO';
set bytea_output = 'hex';
select format(
    $$select %L, count(*), md5(string_agg(t::text, E'\n' order by t::text collate "C")) from %I t$$,
    relname, relname)
from pg_class
where relnamespace = 'public'::regnamespace and relkind = 'r'
order by relname
\gexec
select sequencename, last_value from pg_sequences where schemaname = 'public' order by 1;
