drop table stock_corrections;
