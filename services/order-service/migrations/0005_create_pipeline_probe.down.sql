drop table pipeline_probe;
